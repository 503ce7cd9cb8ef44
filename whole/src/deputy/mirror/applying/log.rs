//! Applying a replica's log. Each change first checks that home's files are as the job has seen them.

use foldhash::HashMap;
use replica::{Change, NodeId, Place, Seen, Seq, Update};
use rustix::fs::Mode;
use rustix::io::{Errno, Result};

use super::create::New;
use super::writes::Writing;
use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::serving::content::errno;
use crate::deputy::mirror::turns::Turns;
use crate::shared::by_proc;

/// The state of the batch that is being applied.
#[derive(Default)]
pub(crate) struct Applying {
    /// The files that the present change is about. Their new stamps are no changes of home.
    pub(super) changing: Vec<NodeId>,
    /// The files that it has changed, and their epochs then.
    pub(crate) changed: HashMap<NodeId, u32>,
    /// The files that it has written while a process at home could do the same unseen.
    pub(crate) shared: Vec<NodeId>,
    /// See [`Mirror::take_mtimes`].
    pub(super) mtimes: Vec<Update>,
    /// Whether the job waits for the present change, and has not seen it yet.
    pub(super) is_first: bool,
    /// See [`Mirror::note_synced`].
    pub(super) synced: Option<Result<()>>,
    /// Its changes that wait for its end, and whether one of its attempts may have taken a lock.
    afterwards: Vec<Change>,
    may_have_locked: bool,
    /// The last entry that home has applied, and the last up to which it lacks nothing.
    applied: Seq,
    complete: Seq,
}

impl Applying {
    pub(crate) fn is_changing(&self, id: NodeId) -> bool {
        self.changing.contains(&id)
    }
}

/// Applies changes, after which home has the log up to `reached`. Those that fail become
/// [problems](Mirror::take_problems). `admit` is called before each change, which fails as that does. Returns the entry
/// up to which others may learn of the job's state.
///
/// Between its turns nobody may change home's files through the mirror, withdraw failures, or abandon the log.
pub(crate) fn apply(
    mirror: &mut impl Turns,
    changes: Vec<Change>,
    reached: Seq,
    mut admit: impl FnMut(&Change) -> Result<()>,
) -> Seq {
    mirror.turn(Mirror::catch_up);
    for change in &changes {
        if let Some(writing) = mirror.turn(|mirror| mirror.take_change(change, &mut admit)) {
            let written = writing.write();
            mirror.turn(|mirror| {
                if let Err(errno) = mirror.end_write(writing, written) {
                    mirror.fail(change, errno);
                }
                mirror.end_change();
            });
        }
    }
    mirror.turn(|mirror| mirror.end_batch(reached))
}

impl Mirror {
    /// Makes a change of a batch. A write is only begun.
    fn take_change<'a>(
        &mut self,
        change: &'a Change,
        admit: impl FnOnce(&Change) -> Result<()>,
    ) -> Option<Writing<'a>> {
        match change {
            // A write that follows an unlock at home must not count as the job's.
            Change::RefreshName(_) | Change::RefreshFile(_) | Change::Unlock { .. } => {
                self.applying.afterwards.push(change.clone())
            }
            Change::By(authors) => {
                self.conflicts.authors = authors.iter().copied().collect();
                return None;
            }
            Change::Attempt(seq, attempt) => {
                self.applying.may_have_locked |= attempt.new_name().is_some();
                let verdict = self.attempt(attempt.clone(), admit);
                self.updates.push(Update::Attempted(*seq, verdict));
            }
            _ if self.holds_back(change) => {}
            Change::Write {
                file,
                offset,
                is_append,
                data,
            } => {
                match admit(change)
                    .and_then(|()| self.begin_write(*file, (*offset, *is_append), data))
                {
                    Ok(writing) => return Some(writing),
                    Err(errno) => self.fail(change, errno),
                }
            }
            _ => {
                if let Err(errno) = admit(change).and_then(|()| self.make(change)) {
                    self.fail(change, errno);
                }
            }
        }
        self.end_change();
        None
    }

    fn end_batch(&mut self, reached: Seq) -> Seq {
        self.conflicts.forget_authors();
        self.applying.applied = self.applying.applied.max(reached);
        self.updates.push(Update::Applied(self.applying.applied));
        self.settle();
        for change in std::mem::take(&mut self.applying.afterwards) {
            // ESTALE: the replica has been told that the file or its directory is gone.
            let _ = self.make(&change);
        }
        if std::mem::take(&mut self.applying.may_have_locked) {
            self.catch_up_fully();
        }
        if !self.conflicts.awaits_content() {
            self.applying.complete = self.applying.applied;
        }
        self.applying.complete
    }

    /// Tells the replica what the batch has left its files and their mounts with.
    pub(crate) fn settle(&mut self) {
        self.update_journal();
        self.end_change();
        for id in std::mem::take(&mut self.applying.shared) {
            // ESTALE: the replica has been told that the file is gone.
            let _ = self.renew(id);
        }
        if self.is_durable {
            self.persist(self.applying.changed.keys().copied().collect());
        }
        let mut mounts = HashMap::default();
        for (id, epoch) in std::mem::take(&mut self.applying.changed) {
            if let Ok(status) = self.restat(id)
                && let Ok(found) = self.describe(id, &status)
            {
                mounts.insert(found.attr.mount, id);
                self.updates
                    .extend((found.epoch == epoch).then_some(Update::Settled(id, found.attr)));
            }
        }
        mounts
            .into_values()
            .for_each(|id| _ = self.describe_mount(id));
    }

    /// Takes the stamps of the files that have just been changed. What happens to them from now on is home's change.
    fn end_change(&mut self) {
        self.applying.synced = None;
        while let Some(id) = self.applying.changing.last().copied() {
            // ESTALE: the replica has been told that the file is gone.
            let _ = self.restat(id);
            self.end_change_of(id);
        }
    }

    /// The same for one file, whose stamp has been taken.
    pub(super) fn end_change_of(&mut self, id: NodeId) {
        self.note_mtime(id);
        self.applying.changing.retain(|other| *other != id);
        self.applying
            .changed
            .extend(self.nodes.get(&id).map(|known| (id, known.epoch)));
    }

    /// Looks for home's changes of a file, before the job's change is made.
    pub(crate) fn begin_change(&mut self, id: NodeId) -> Result<()> {
        if !self.applying.is_changing(id) {
            self.restat(id)?;
            self.check_writable(id)?;
            self.applying.changing.push(id);
            self.audit(id);
        }
        Ok(())
    }

    /// The same for a name and its directory. Returns the file that has the name.
    pub(super) fn begin_change_at(&mut self, place: &Place) -> Result<Option<NodeId>> {
        if self.is_of_container(place) {
            return Err(Errno::BUSY);
        }
        self.begin_change(place.dir)?;
        self.observe(place)
    }

    /// The same for a name that the job takes to be free. One look decides: home may take the name at any moment.
    pub(super) fn begin_naming(&mut self, place: &Place) -> Result<Option<NodeId>> {
        match self.begin_change_at(place)? {
            Some(_) if self.applying.is_first => Err(Errno::EXIST),
            other => Ok(other),
        }
    }

    /// Whether home has written a file since the job has seen it.
    pub(super) fn is_outdated(&self, file: Seen) -> bool {
        self.known(file.node)
            .is_ok_and(|known| known.written > file.epoch)
    }

    pub(super) fn make(&mut self, change: &Change) -> Result<()> {
        match change {
            Change::Create {
                place,
                node,
                kind,
                mode,
                target,
                locks,
                joins,
                is_exclusive,
            } => self.create(
                place,
                &New {
                    id: *node,
                    kind: *kind,
                    mode: Mode::from_raw_mode((*mode).into()),
                    target,
                    locks,
                    joins: *joins,
                    is_exclusive: *is_exclusive,
                },
            ),
            Change::Link {
                place,
                node,
                is_exclusive,
            } => self.link(place, *node, *is_exclusive),
            Change::Remove { place, file } => self.remove(place, *file),
            Change::Rename {
                from,
                to,
                node,
                replaced,
                is_exchange,
                is_exclusive,
            } => self.rename((from, to), *node, *replaced, (*is_exchange, *is_exclusive)),
            // The job gets an error if it reads the file.
            Change::Keep(id) => self.keep(*id).or(Ok(())),
            Change::Release(id) => {
                self.release(*id);
                Ok(())
            }
            Change::Truncate { file, size } => {
                self.writer(*file, false)?.set_len(*size).map_err(errno)
            }
            Change::Punch { file, range } => {
                self.punch(*file, range.start, range.end.saturating_sub(range.start))
            }
            Change::Mode { node, mode } => rustix::fs::chmod(
                by_proc(&self.open_path(*node)?),
                Mode::from_raw_mode((*mode).into()),
            ),
            Change::Xattr { node, name, value } => {
                self.change_xattr(*node, name, value.as_ref().map(|value| &value[..]))
            }
            Change::Times { file, atime, mtime } => {
                if self.conflicts.defers(change) {
                    return Ok(());
                }
                let set = self.set_times(*file, *atime, *mtime);
                self.finish_file(file.node);
                self.decide_conflict(file.node);
                set
            }
            Change::Resent(id) => match self.conflicts.end_resending(*id) {
                Some(times) if !self.failures.is_damaged(*id) => self.make(&times),
                _ => Ok(()),
            },
            Change::Incomplete(id) => self.drop_incomplete(*id),
            Change::Write { .. } | Change::Attempt(..) | Change::By(_) => Err(Errno::INVAL),
            Change::Sync(id) | Change::PromisedSync(id) => self.sync(*id),
            Change::Unlock { node, lock } => {
                self.locks.lower(*node, *lock);
                self.unfinished.closed.insert(*node);
                Ok(())
            }
            Change::RefreshName(place) => self.announce(place),
            Change::RefreshFile(id) => self.refresh(*id),
            Change::Settle(id) => {
                self.applying.changed.insert(*id, self.known(*id)?.epoch);
                Ok(())
            }
        }
    }
}
