//! Changes that home cannot make as the job has made them. Home's files stay, and the user is told.

use std::fs::File;
use std::os::fd::AsFd;

use foldhash::{HashMap, HashSet};
use replica::{Change, Name, NodeId, Place, Seen, Update};
use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::{Errno, Result};

use super::Mirror;
use super::content::errno;
use super::status::Status;

/// Most problems that wait for the user. Further ones are counted.
const PROBLEMS_MAX: usize = 20;
/// Most names that are tried for a conflicting file, and the bytes of its own name that they keep.
const NAMES_MAX: u32 = 1000;
const STEM_BYTES_MAX: usize = 160;

#[derive(Default)]
pub(super) struct Conflicts {
    /// Where a file is that the job has at another place.
    diverted: HashMap<(Place, NodeId), Place>,
    /// Files that home lacks, or has only a part of.
    damaged: HashSet<NodeId>,
    /// Files and names that differ from the job's, because a change has failed. The job keeps its view until it ends.
    failed: HashSet<NodeId>,
    failed_places: HashSet<Place>,
    /// Whether the replica has been told of a failure.
    has_unmade: bool,
    problems: Vec<String>,
    untold: usize,
}

impl Conflicts {
    /// Returns where a file is that the job takes away from `place`.
    pub(super) fn follow(&mut self, place: &Place, id: NodeId) -> Place {
        let place = place.clone();
        match self.diverted.is_empty() {
            true => place,
            false => self.diverted.remove(&(place.clone(), id)).unwrap_or(place),
        }
    }

    /// Returns the number of records.
    pub(super) fn len(&self) -> usize {
        self.diverted.len() + self.failed.len() + self.failed_places.len()
    }

    pub(super) fn report(&mut self, problem: String) {
        match self.problems.len() < PROBLEMS_MAX {
            true => self.problems.push(problem),
            false => self.untold += 1,
        }
    }
}

/// Returns the names to try for the version of file `name` that a job on `host` has made.
pub(crate) fn conflict_names(name: &[u8], host: &str) -> impl Iterator<Item = Name> {
    let stem = &name[..name.len().min(STEM_BYTES_MAX)];
    let host = host.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    (1..=NAMES_MAX).filter_map(move |number| {
        let suffix = format!(".conflict-{host:.64}-{number}");
        Name::new(&[stem, suffix.as_bytes()].concat())
    })
}

/// Returns the file and the names that a change is about, and a verb for it.
fn subject(change: &Change) -> Option<(NodeId, Vec<&Place>, &'static str)> {
    let (places, verb) = match change {
        Change::Create { place, .. } => (vec![place], "create"),
        Change::Link { place, .. } => (vec![place], "link"),
        Change::Remove { place, .. } => (vec![place], "remove"),
        Change::Rename { from, to, .. } => (vec![from, to], "rename"),
        Change::Mode { .. } | Change::Xattr { .. } => (Vec::new(), "change the attributes of"),
        Change::Times { .. } => (Vec::new(), "set the times of"),
        Change::Sync(_) => (Vec::new(), "sync"),
        _ => (Vec::new(), "write"),
    };
    Some((change.subject()?, places, verb))
}

impl Mirror {
    /// Returns a line for each conflict and failure since the last call.
    pub(crate) fn take_problems(&mut self) -> Vec<String> {
        let mut problems = std::mem::take(&mut self.conflicts.problems);
        match std::mem::take(&mut self.conflicts.untold) {
            0 => {}
            more => problems.push(format!(
                "{more} more of the job's changes were not made as it has made them"
            )),
        }
        problems
    }

    /// Whether a change builds on one that has failed. It is left out: a damaged file must not replace a sound one, or look finished.
    pub(super) fn follows_failure(&mut self, change: &Change) -> bool {
        let damaged = &self.conflicts.damaged;
        let Some((id, places, _)) = subject(change).filter(|_| !damaged.is_empty()) else {
            return false;
        };
        let is_removal = matches!(change, Change::Remove { .. }) && self.nodes.contains_key(&id);
        let follows = damaged.contains(&id) && !is_removal
            || places.iter().any(|place| damaged.contains(&place.dir));
        if follows {
            self.leave_out(change, id, &places);
        }
        follows
    }

    /// Records that a change of file `id` and of these `places` has not been made.
    fn leave_out(&mut self, change: &Change, id: NodeId, places: &[&Place]) {
        if matches!(
            change,
            Change::Create { .. }
                | Change::Truncate { .. }
                | Change::Write { .. }
                | Change::Punch { .. }
        ) {
            self.conflicts.damaged.insert(id);
        }
        self.conflicts.failed.insert(id);
        self.conflicts.has_unmade = true;
        self.updates.push(Update::Failed(id));
        self.conflicts
            .failed_places
            .extend(places.iter().copied().cloned());
    }

    pub(super) fn fail(&mut self, change: &Change, errno: Errno) {
        let Some((id, places, verb)) = subject(change) else {
            return;
        };
        let path = places
            .first()
            .map_or_else(|| self.path(id), |place| self.path_at(place));
        let why = match errno {
            Errno::STALE => "it or its directory has been removed or replaced at home",
            _ => nix::errno::Errno::from_raw(errno.raw_os_error()).desc(),
        };
        self.conflicts.report(format!(
            "cannot {verb} {} as the job has done: {why}",
            path.display()
        ));
        self.leave_out(change, id, &places);
    }

    /// Whether a change has failed that is not withdrawn yet.
    pub(crate) fn has_unmade(&self) -> bool {
        self.conflicts.has_unmade
    }

    /// Replaces the job's view of failed changes with home's. The host saves them first.
    pub(crate) fn withdraw_failures(&mut self) {
        let has_unmade = std::mem::take(&mut self.conflicts.has_unmade);
        self.updates.extend(has_unmade.then_some(Update::Withdrawn));
        let failed = std::mem::take(&mut self.conflicts.failed);
        let places = std::mem::take(&mut self.conflicts.failed_places);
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
                Some(known) => known.epoch = known.epoch.wrapping_add(1),
                None => self.updates.push(Update::Gone(vec![id])),
            }
        }
        // ESTALE: the replica has been told that the file or its directory is gone.
        places.iter().for_each(|place| _ = self.announce(place));
        failed.into_iter().for_each(|id| _ = self.refresh(id));
        self.conflicts.diverted.clear();
        self.conflicts.damaged.clear();
    }

    /// Refuses to remove what home has changed.
    pub(super) fn keep_homes(&mut self, place: &Place) -> Result<()> {
        let path = self.path_at(place);
        self.conflicts.report(format!(
            "{} is not removed as the job has done: it has been changed at home meanwhile",
            path.display()
        ));
        self.conflicts.failed_places.insert(place.clone());
        Ok(())
    }

    /// Returns a free name beside `place`, for the job's file `id`.
    pub(super) fn divert_name(&mut self, place: &Place, id: NodeId) -> Result<Place> {
        for name in conflict_names(place.name.as_bytes(), &self.host.clone()) {
            let beside = Place {
                dir: place.dir,
                name,
            };
            if self.observe(&beside)?.is_none() {
                let (path, own) = (self.path_at(place), self.path_at(&beside));
                self.conflicts.report(format!(
                    "{} has been changed both at home and by the job: the job's version is {}",
                    path.display(),
                    own.display()
                ));
                self.conflicts
                    .diverted
                    .insert((place.clone(), id), beside.clone());
                self.conflicts
                    .failed_places
                    .extend([place.clone(), beside.clone()]);
                return Ok(beside);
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
            Some(_) => self.list(id, usize::MAX).map(drop),
            None => self.refresh(id),
        }
    }

    /// Gives the job's content of a file another name and inode, because home has written, replaced or removed the file. The new
    /// file begins as a copy of home's, for the parts that the job has not written.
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
        let original = self
            .observe(&place)?
            .and_then(|home| self.open_file(home, OFlags::RDONLY).ok());
        let mode = original
            .as_ref()
            .and_then(|original| Status::of(original).ok())
            .map_or(0o600, |status| status.mode & 0o777);
        self.begin_change(place.dir)?;
        let beside = self.divert_name(&place, id)?;
        let dir = self.open_directory(beside.dir)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(mode.into());
        self.close_writers();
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
        self.add(Some(id), &Status::at(dir.as_fd(), &beside.name)?);
        self.known_mut(id)?.epoch = file.epoch;
        self.set_entry(&beside, Some(id));
        self.begin_change(id)?;
        self.unfinished.writers.insert(id, copy);
        self.updates.push(Update::Diverted(id));
        self.conflicts.failed.insert(id);
        // Home's file gets a new id.
        names.iter().try_for_each(|name| self.announce(name))
    }
}
