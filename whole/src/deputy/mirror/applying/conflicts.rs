//! Changes that meet one of home's. Home's files stay, the job's get other names, and the user is told.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use foldhash::{HashMap, HashSet};
use replica::{ANYBODY, CHUNK_BYTES, Change, Kind, NodeId, Place, Seen, Update};
use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::{Errno, Result};

use super::failures::Authors;
use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::record::status::Status;
use crate::deputy::mirror::serving::content::errno;
use crate::deputy::mirror::serving::reads::read_chunk;
use crate::shared::by_proc;
use crate::shared::entries::conflict_names;

/// Most problems of one job that wait for the user. Further ones are counted.
const PROBLEMS_MAX: usize = 20;

#[derive(Default)]
pub(crate) struct Conflicts {
    /// The jobs that have made the present change.
    pub(super) authors: Authors,
    /// Where a file is that the job has at another place.
    diverted: HashMap<(Place, NodeId), Place>,
    /// The files that are diverted, and may still get the same content as home's. Each has the place that the job
    /// has given it, and the problem that it is otherwise for its authors.
    undecided: HashMap<NodeId, (Place, String, Authors)>,
    /// Those of them that the job has written in place. Home's file keeps its inode.
    rewritten: HashSet<NodeId>,
    /// The diverted files whose content the host has been asked for again.
    resending: HashMap<NodeId, Resending>,
    /// The first problems of these jobs, and the number of further ones.
    problems: BTreeMap<Authors, (Vec<String>, usize)>,
}

#[derive(Default)]
struct Resending {
    requests: u32,
    /// Whether the file has begun empty.
    lacks_base: bool,
    /// The last change of its times. It would finish the file too early.
    times: Option<Change>,
}

impl Conflicts {
    /// Whether a diverted file still lacks content.
    pub(super) fn awaits_content(&self) -> bool {
        !self.resending.is_empty()
    }

    /// The same for the file `id`.
    pub(super) fn is_resending(&self, id: NodeId) -> bool {
        self.resending.contains_key(&id)
    }

    /// Whether a diverted file still lacks the parts that the job has not written.
    pub(crate) fn lacks_base(&self, id: NodeId) -> bool {
        self.resending.get(&id).is_some_and(|it| it.lacks_base)
    }

    /// Takes over a change of `times`, if its file still lacks content.
    pub(super) fn defers(&mut self, times: &Change) -> bool {
        let resending = times.subject().and_then(|id| self.resending.get_mut(&id));
        resending
            .map(|resending| resending.times = Some(times.clone()))
            .is_some()
    }

    /// Records that a file has been sent again. Returns the change that has been [deferred](Self::defers) for that.
    pub(super) fn end_resending(&mut self, id: NodeId) -> Option<Change> {
        let resending = self.resending.get_mut(&id)?;
        resending.requests -= 1;
        (resending.requests == 0).then(|| self.resending.remove(&id)?.times)?
    }

    /// Returns where a file is that the job takes away from `place`.
    pub(super) fn follow(&mut self, place: &Place, id: NodeId) -> Place {
        let place = place.clone();
        match self.diverted.is_empty() {
            true => place,
            false => self.diverted.remove(&(place.clone(), id)).unwrap_or(place),
        }
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.diverted.len()
    }

    /// Records a problem of the present change.
    pub(crate) fn report(&mut self, problem: String) {
        self.report_to(self.authors.clone(), problem);
    }

    fn report_to(&mut self, authors: Authors, problem: String) {
        let (first, more) = self.problems.entry(authors).or_default();
        match first.len() < PROBLEMS_MAX {
            true => first.push(problem),
            false => *more += 1,
        }
    }

    /// Call it outside of a batch: no change is known to be that of one job.
    pub(crate) fn forget_authors(&mut self) {
        self.authors = [ANYBODY].into();
    }
}

/// Whether git overwrites a file without a lock at each commit or fetch. Natively the last writer wins, too.
fn is_scratch_of_git(path: &Path) -> bool {
    let is_in_git = path
        .ancestors()
        .skip(1)
        .any(|above| above.ends_with(".git"));
    is_in_git
        && ["COMMIT_EDITMSG", "FETCH_HEAD"]
            .iter()
            .any(|name| path.ends_with(name))
}

impl Mirror {
    /// Returns a line for each conflict and failure since the last call, by the jobs that it concerns.
    pub(crate) fn take_problems(&mut self) -> Vec<(Authors, Vec<String>)> {
        let undecided = &mut self.conflicts.undecided;
        let ended = Vec::from_iter(undecided.extract_if(|id, _| !self.unfinished.is_writing(*id)));
        for (id, (_, problem, authors)) in ended {
            self.conflicts.rewritten.remove(&id);
            self.conflicts.report_to(authors, problem);
        }
        let conclude = |(authors, (mut lines, more)): (_, (Vec<_>, _))| {
            lines.extend((more > 0).then(|| {
                format!("{more} more of the job's changes were not made as it has made them")
            }));
            (authors, lines)
        };
        std::mem::take(&mut self.conflicts.problems)
            .into_iter()
            .map(conclude)
            .collect()
    }

    /// Replaces the replica's view of conflicts and failed changes with home's, unless a `running` job has a part in
    /// them. Returns whether there are failed ones, which the host saves first.
    pub(crate) fn withdraw_failures(&mut self, running: &Authors) -> bool {
        let ended = self.end_setbacks(running);
        let (failed, places) = (ended.files, ended.places);
        let named = HashSet::from_iter(
            places
                .iter()
                .filter_map(|place| self.entry(place).flatten()),
        );
        for id in failed.union(&named).copied() {
            match self
                .nodes
                .get_mut(&id)
                .filter(|known| !known.names.is_empty())
            {
                Some(known) => {
                    known.epoch = known.epoch.wrapping_add(1);
                    // Another job's write that is under way must not finish it.
                    if ended.damaged.contains(&id) {
                        known.written = known.epoch;
                    }
                }
                None => self.updates.push(Update::Gone(vec![id])),
            }
        }
        // ESTALE: the replica has been told that the file or its directory is gone.
        places.iter().for_each(|place| _ = self.announce(place));
        failed.into_iter().for_each(|id| _ = self.refresh(id));
        (self.conflicts.diverted).retain(|(place, _), _| !places.contains(place));
        ended.failed_at.is_some()
    }

    /// Refuses to remove what home has changed.
    pub(super) fn keep_homes(&mut self, place: &Place) -> Result<()> {
        let path = self.path_at(place);
        self.conflicts.report(format!(
            "{} is not removed as the job has done: it has been changed at home meanwhile",
            path.display()
        ));
        self.note_difference(None, &[place]);
        Ok(())
    }

    /// Whether two regular files have the same mode and bytes.
    pub(super) fn have_same_content(&mut self, ids: [NodeId; 2]) -> bool {
        let shown = ids.map(|id| {
            self.restat(id)
                .map(|it| (it.identity.kind, it.mode, it.stamp.size))
        });
        let Ok((Kind::File, _, size)) = shown[0] else {
            return false;
        };
        let [Ok(one), Ok(other)] = ids.map(|id| self.open_file(id, OFlags::RDONLY)) else {
            return false;
        };
        let is_same = |index| {
            read_chunk(&one, index, size)
                .is_ok_and(|data| read_chunk(&other, index, size) == Ok(data))
        };
        shown[0] == shown[1] && (0..size.div_ceil(CHUNK_BYTES)).all(is_same)
    }

    /// Returns a free name beside `place`, for the job's file `id`.
    pub(super) fn divert_name(&mut self, place: &Place, id: NodeId) -> Result<Place> {
        let (beside, problem) = self.find_beside(place, id)?;
        self.conflicts.report(problem);
        Ok(beside)
    }

    /// The same for a file that is being written. It is no conflict until its content is known.
    pub(super) fn divert_for_now(&mut self, place: &Place, id: NodeId) -> Result<Place> {
        let (beside, problem) = self.find_beside(place, id)?;
        let undecided = (place.clone(), problem, self.conflicts.authors.clone());
        self.conflicts.undecided.insert(id, undecided);
        Ok(beside)
    }

    /// Ends the conflict of a finished file that was diverted for now, if home's file will do in its place.
    pub(super) fn decide_conflict(&mut self, id: NodeId) {
        let Some((to, ..)) = self.conflicts.undecided.get(&id).cloned() else {
            return;
        };
        let key = (to.clone(), id);
        let (Some(from), Ok(Some(other))) = (
            self.conflicts.diverted.get(&key).cloned(),
            self.observe(&to),
        ) else {
            return;
        };
        let is_scratch = is_scratch_of_git(&self.path_at(&to));
        let ended = match is_scratch || self.have_same_content([id, other]) {
            false => return,
            true if is_scratch || self.conflicts.rewritten.contains(&id) => {
                self.drop_version(&from, &to)
            }
            true => self.make(&Change::Rename {
                from,
                to,
                node: id,
                replaced: None,
                is_exchange: false,
                is_exclusive: false,
            }),
        };
        if ended.is_ok() {
            self.conflicts.diverted.remove(&key);
            self.conflicts.undecided.remove(&id);
            self.conflicts.rewritten.remove(&id);
        }
    }

    /// Removes the job's version of a file, and has the job see home's.
    fn drop_version(&mut self, version: &Place, of: &Place) -> Result<()> {
        self.begin_change(version.dir)?;
        rustix::fs::unlinkat(
            self.open_directory(version.dir)?,
            version.name.as_bytes(),
            AtFlags::empty(),
        )?;
        self.announce(version).and_then(|()| self.announce(of))
    }

    /// Returns that name, and the problem to report.
    fn find_beside(&mut self, place: &Place, id: NodeId) -> Result<(Place, String)> {
        for name in conflict_names(place.name.as_bytes(), &self.host.clone()) {
            let beside = Place {
                dir: place.dir,
                name,
            };
            if self.observe(&beside)?.is_none() {
                let (path, own) = (self.path_at(place), self.path_at(&beside));
                let problem = format!(
                    "{} has been changed both at home and by the job: the job's version is {}",
                    path.display(),
                    own.display()
                );
                self.conflicts
                    .diverted
                    .insert((place.clone(), id), beside.clone());
                self.note_difference(None, &[place, &beside]);
                return Ok((beside, problem));
            }
        }
        Err(Errno::EXIST)
    }

    /// Lets the job's new directory or file `id` be the one that home has made under the same name.
    pub(super) fn merge(&mut self, place: &Place, id: NodeId) -> Result<()> {
        let status = self.status_at(place)?.ok_or(Errno::NOENT)?;
        self.add(Some(id), &status);
        self.set_entry(place, Some(id));
        // Home's changes of it are later than all that the job has seen.
        let known = self.known_mut(id)?;
        (known.epoch, known.written) = (1, 1);
        match known.listing {
            Some(_) => crate::deputy::mirror::serving::scans::list(self, id, usize::MAX).map(drop),
            None => self.refresh(id),
        }
    }

    /// Opens a file that home has replaced or removed, if that is still held, and is as the job has seen it.
    fn open_former(&self, file: Seen) -> Option<File> {
        let held = (self.unfinished.writer(file.node)).or(self.readers.held(file.node))?;
        let (now, then) = (
            Status::of(&**held).ok()?.stamp,
            self.known(file.node).ok()?.stamp,
        );
        let is_intact = !self.is_outdated(file) && (now.size, now.mtime) == (then.size, then.mtime);
        is_intact.then(|| File::open(by_proc(&**held)).ok())?
    }

    /// Removes a diverted file whose content neither side can complete. The host saves what the job has written.
    pub(super) fn drop_incomplete(&mut self, node: NodeId) -> Result<()> {
        if !self.conflicts.lacks_base(node) || self.failures.is_damaged(node) {
            return Ok(());
        }
        let place = self.conflicts.undecided.remove(&node);
        let path = place.map_or_else(|| self.path(node), |(place, ..)| self.path_at(&place));
        self.conflicts.rewritten.remove(&node);
        self.conflicts.report(format!(
            "{} has been changed both at home and by the job: of the job's version only what it has written is left",
            path.display()
        ));
        let file = Seen {
            node,
            epoch: u32::MAX,
        };
        self.leave_out(&Change::Truncate { file, size: 0 });
        let names = self.known(node)?.names.clone();
        self.note_difference(None, &Vec::from_iter(&names));
        names.iter().try_for_each(|name| self.remove(name, file))
    }

    /// Gives the job's content of a file another name and inode, because home has written, replaced or removed the file.
    /// The parts that the job has not written come from the version that it has seen, never from home's new one.
    pub(super) fn divert_content(&mut self, file: Seen) -> Result<()> {
        let id = file.node;
        let known = self.known(id)?;
        let (names, place) = (
            known.names.clone(),
            known
                .names
                .last()
                .or(known.former.as_ref())
                .cloned()
                .ok_or(Errno::STALE)?,
        );
        let (original, mode) = (self.open_former(file), known.mode & 0o777);
        let lacks_base = original.is_none();
        self.observe(&place)?;
        self.begin_change(place.dir)?;
        let beside = self.divert_for_now(&place, id)?;
        self.conflicts.rewritten.insert(id);
        let dir = self.open_directory(beside.dir)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(mode.into());
        self.unfinished.close(id);
        self.unfinished.begin(id, self.path_at(&beside));
        let copy = rustix::fs::openat(&dir, beside.name.as_bytes(), flags, mode).and_then(|copy| {
            let mut copy = File::from(copy);
            let copied = original.map(|mut original| std::io::copy(&mut original, &mut copy));
            // The job's version stays on the host.
            let remove =
                |_: &_| _ = rustix::fs::unlinkat(&dir, beside.name.as_bytes(), AtFlags::empty());
            copied
                .transpose()
                .map_err(errno)
                .inspect_err(remove)
                .and(Ok(copy))
        });
        self.unfinished.end(id);
        let copy = copy?;
        names.iter().for_each(|name| self.set_entry(name, None));
        self.release(id);
        self.unfinished.begin(id, self.path_at(&beside));
        let status = self.mounts.status_of(&copy)?;
        self.add(Some(id), &status);
        self.known_mut(id)?.epoch = file.epoch;
        self.set_entry(&beside, Some(id));
        self.begin_change(id)?;
        self.unfinished.add_writer(id, copy, false);
        self.updates.push(Update::Diverted(id, lacks_base));
        self.note_difference(Some(id), &[]);
        let resending = self.conflicts.resending.entry(id).or_default();
        resending.requests += 1;
        resending.lacks_base |= lacks_base;
        // Home's file gets a new id.
        names.iter().try_for_each(|name| self.announce(name))
    }
}
