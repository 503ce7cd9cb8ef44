//! Applying a replica's log. Each change first checks that home's files are as the job has seen them.

use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::fs::FileExt;

use foldhash::HashMap;
use replica::{Change, Kind, NodeId, Place, Seen, Seq, Time, Update};
use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, RenameFlags, Timestamps, XattrFlags};
use rustix::io::{Errno, Result};

use super::content::errno;
use super::create::New;
use super::status::Status;
use super::{Mirror, by_proc};
use crate::clock::timestamps;

/// The state of the batch that is being applied.
#[derive(Default)]
pub(super) struct Applying {
    /// The files that the present change is about. Their new stamps are no changes of home.
    pub(super) changing: Vec<NodeId>,
    /// The files that it has changed, and their epochs then.
    changed: HashMap<NodeId, u32>,
    /// The files that it has written while a process at home could do the same unseen.
    shared: Vec<NodeId>,
    /// The last entry that home has applied, and the last up to which it lacks nothing.
    applied: Seq,
    complete: Seq,
}

impl Applying {
    pub(super) fn is_changing(&self, id: NodeId) -> bool {
        self.changing.contains(&id)
    }
}

impl Mirror {
    /// Applies changes, after which home has the log up to `reached`. Those that fail become
    /// [problems](Self::take_problems). Returns the entry up to which others may learn of the job's state.
    pub(crate) fn apply(&mut self, changes: Vec<Change>, reached: Seq) -> Seq {
        self.apply_with(changes, reached, |_| Ok(()))
    }

    /// The same. `admit` is called before each change, which fails as that does.
    pub(crate) fn apply_with(
        &mut self,
        changes: Vec<Change>,
        reached: Seq,
        mut admit: impl FnMut(&Change) -> Result<()>,
    ) -> Seq {
        self.catch_up();
        let (mut afterwards, mut may_have_locked) = (Vec::new(), false);
        for change in changes {
            match change {
                // A write that follows an unlock at home must not count as the job's.
                Change::RefreshName(_) | Change::RefreshFile(_) | Change::Unlock { .. } => {
                    afterwards.push(change)
                }
                Change::Attempt(seq, attempt) => {
                    may_have_locked |= attempt.new_name().is_some();
                    let verdict = self.attempt(attempt, &mut admit);
                    self.updates.push(Update::Attempted(seq, verdict));
                }
                _ if self.holds_back(&change) => {}
                _ => {
                    if let Err(errno) = admit(&change).and_then(|()| self.make(&change)) {
                        self.fail(&change, errno);
                    }
                }
            }
            self.end_change();
        }
        self.applying.applied = self.applying.applied.max(reached);
        self.updates.push(Update::Applied(self.applying.applied));
        self.settle();
        for change in afterwards {
            // ESTALE: the replica has been told that the file or its directory is gone.
            let _ = self.make(&change);
        }
        if may_have_locked {
            self.catch_up_fully();
        }
        if !self.conflicts.awaits_content() {
            self.applying.complete = self.applying.applied;
        }
        self.applying.complete
    }

    /// Tells the replica what the batch has left its files and their mounts with.
    pub(super) fn settle(&mut self) {
        self.update_journal();
        self.end_change();
        for id in std::mem::take(&mut self.applying.shared) {
            // ESTALE: the replica has been told that the file is gone.
            let _ = self.renew(id);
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
        while let Some(id) = self.applying.changing.last().copied() {
            // ESTALE: the replica has been told that the file is gone.
            let _ = self.restat(id);
            self.applying.changing.pop();
            self.applying
                .changed
                .extend(self.nodes.get(&id).map(|known| (id, known.epoch)));
        }
    }

    /// Looks for home's changes of a file, before the job's change is made.
    pub(super) fn begin_change(&mut self, id: NodeId) -> Result<()> {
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
            } => self.create(
                place,
                &New {
                    id: *node,
                    kind: *kind,
                    mode: Mode::from_raw_mode((*mode).into()),
                    target,
                    locks,
                    joins: *joins,
                },
            ),
            Change::Link { place, node } => self.link(place, *node),
            Change::Remove { place, file } => self.remove(place, *file),
            Change::Rename {
                from,
                to,
                node,
                replaced,
                is_exchange,
            } => self.rename((from, to), *node, *replaced, *is_exchange),
            // The job gets an error if it reads the file.
            Change::Keep(id) => self.keep(*id).or(Ok(())),
            Change::Release(id) => {
                self.release(*id);
                Ok(())
            }
            Change::Truncate { file, size } => {
                self.writer(*file, false)?.set_len(*size).map_err(errno)
            }
            Change::Write {
                file,
                offset,
                is_append: false,
                data,
            } => self
                .writer(*file, false)?
                .write_all_at(data, *offset)
                .map_err(errno),
            Change::Write {
                file, offset, data, ..
            } => self.append(*file, *offset, data),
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
            Change::Attempt(..) => Err(Errno::INVAL),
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

    fn link(&mut self, place: &Place, id: NodeId) -> Result<()> {
        self.begin_change(id)?;
        let place = match self.begin_change_at(place)? {
            Some(other) if other == id => return Ok(()),
            Some(other) if self.have_same_content([id, other]) => {
                self.conflicts.differing_places.insert(place.clone());
                return Ok(());
            }
            Some(_) => self.divert_name(place, id)?,
            None => place.clone(),
        };
        let from = self.place(id)?;
        let (from_dir, dir) = (
            self.open_directory(from.dir)?,
            self.open_directory(place.dir)?,
        );
        rustix::fs::linkat(
            from_dir,
            from.name.as_bytes(),
            dir,
            place.name.as_bytes(),
            AtFlags::empty(),
        )?;
        self.set_entry(&place, Some(id));
        Ok(())
    }

    fn remove(&mut self, place: &Place, file: Seen) -> Result<()> {
        let place = &self.conflicts.follow(place, file.node);
        match self.begin_change_at(place) {
            // Home has removed it, too.
            Ok(None) | Err(Errno::STALE) => return Ok(()),
            Ok(Some(id)) if id == file.node => {}
            Ok(Some(_)) => return self.keep_homes(place),
            Err(errno) => return Err(errno),
        }
        let is_directory = self.listing(file.node).is_ok();
        if !is_directory && self.is_outdated(file) {
            return self.keep_homes(place);
        }
        self.begin_change(file.node)?;
        let flags = if is_directory {
            AtFlags::REMOVEDIR
        } else {
            AtFlags::empty()
        };
        let nlink = self.restat(file.node)?.nlink;
        match rustix::fs::unlinkat(
            self.open_directory(place.dir)?,
            place.name.as_bytes(),
            flags,
        ) {
            Err(Errno::NOTEMPTY) => return self.keep_homes(place),
            removed => removed?,
        }
        self.set_entry(place, None);
        self.forget_removed(file.node, is_directory || nlink == 1);
        Ok(())
    }

    /// Drops the record of a file whose last link the job has removed. The replica knows that it is gone.
    fn forget_removed(&mut self, id: NodeId, was_last: bool) {
        if !was_last {
            return;
        }
        self.finish_file(id);
        self.applying.changed.remove(&id);
        self.applying.changing.retain(|other| *other != id);
        self.orphans.remove(&id);
        self.open_directories.remove(&id);
        match self.readers.is_kept(id) {
            true => self
                .nodes
                .get(&id)
                .map(|known| self.by_identity.remove(&known.identity))
                .map_or((), drop),
            false => self.release(id),
        }
    }

    fn rename(
        &mut self,
        (from, to): (&Place, &Place),
        id: NodeId,
        replaced: Option<Seen>,
        is_exchange: bool,
    ) -> Result<()> {
        let from = &self.conflicts.follow(from, id);
        if self.begin_change_at(from)? != Some(id) {
            return Err(Errno::NOENT);
        }
        self.begin_change(id)?;
        let mut to = replaced.map_or(to.clone(), |replaced| {
            self.conflicts.follow(to, replaced.node)
        });
        let mut other = self.begin_change_at(&to)?;
        let is_expected = |other| {
            replaced.is_some_and(|seen| {
                seen.node == other
                    && (is_exchange || self.listing(other).is_ok() || !self.is_outdated(seen))
            })
        };
        let unexpected = other.filter(|other| !is_expected(*other));
        if unexpected.is_some_and(|other| is_exchange || !self.have_same_content([id, other])) {
            (to, other) = (self.divert_name(&to, id)?, None);
        }
        let was_last = match other {
            Some(other) => {
                self.begin_change(other)
                    .and_then(|()| self.restat(other))?
                    .nlink
                    == 1
                    || self.listing(other).is_ok()
            }
            None => false,
        };
        let (from_dir, to_dir) = (self.open_directory(from.dir)?, self.open_directory(to.dir)?);
        let flags = match other {
            None if is_exchange => return Err(Errno::NOENT),
            None => RenameFlags::NOREPLACE,
            Some(_) if is_exchange => RenameFlags::EXCHANGE,
            Some(_) => RenameFlags::empty(),
        };
        let rename = |flags| {
            rustix::fs::renameat_with(
                &from_dir,
                from.name.as_bytes(),
                &to_dir,
                to.name.as_bytes(),
                flags,
            )
        };
        self.expect_rename(id, (from, &to));
        if let Some(other) = other.filter(|_| is_exchange) {
            self.expect_rename(other, (&to, from));
        }
        match rename(flags) {
            // NFS takes no flags.
            Err(Errno::INVAL) if flags == RenameFlags::NOREPLACE => rename(RenameFlags::empty())?,
            renamed => renamed?,
        }
        self.set_entry(&to, Some(id));
        self.set_entry(from, other.filter(|_| is_exchange));
        other
            .filter(|_| !is_exchange)
            .inspect(|other| self.forget_removed(*other, was_last));
        if self.unfinished.has(id) || self.listing(id).is_ok() || is_exchange {
            self.update_journal();
        }
        Ok(())
    }

    /// Opens a file with `O_PATH`, to change its attributes. `ELOOP`: it is a symbolic link, whose target that would change.
    fn open_path(&mut self, id: NodeId) -> Result<std::os::fd::OwnedFd> {
        self.begin_change(id)?;
        match self.known(id)?.identity.kind {
            Kind::Symlink => Err(Errno::LOOP),
            _ => self.locate(id),
        }
    }

    /// Repeats what `act` could not do for lack of the owner's permission. The job has had it when it opened the file.
    pub(super) fn as_owner<T>(
        &mut self,
        id: NodeId,
        mut act: impl FnMut(&mut Mirror) -> Result<T>,
    ) -> Result<T> {
        match act(self) {
            Err(Errno::ACCESS) => {}
            done => return done,
        }
        let fd = self.open_path(id)?;
        let mode = Mode::from_raw_mode(Status::of(&fd)?.mode.into());
        rustix::fs::chmod(by_proc(&fd), mode | Mode::WUSR).or(Err(Errno::ACCESS))?;
        let done = act(self);
        rustix::fs::chmod(by_proc(&fd), mode).and(done)
    }

    /// Returns a file that is about to be written. `takes_any`: the write fits whatever home has written.
    pub(super) fn writer(&mut self, file: Seen, takes_any: bool) -> Result<&File> {
        let id = file.node;
        match self.begin_change(id) {
            Err(Errno::STALE) => self.divert_content(file)?,
            Ok(()) if !takes_any && self.is_outdated(file) => self.divert_content(file)?,
            begun => begun?,
        }
        if !self.unfinished.has_writer(id) {
            let reader = self.open_file(id, OFlags::RDONLY);
            let is_shared = reader.is_ok_and(|reader| self.has_other_writer(id, &reader));
            let opened = self.as_owner(id, |mirror| mirror.open_file(id, OFlags::WRONLY))?;
            self.unfinished.add_writer(id, opened, is_shared);
        }
        // A file that has home's appends, too, must not hide them behind an old date.
        if !self.unfinished.is_writing(id) && !self.is_outdated(file) {
            self.unfinished.begin(id, self.path(id));
        }
        if self.unfinished.is_shared(id) && !self.applying.shared.contains(&id) {
            self.applying.shared.push(id);
        }
        self.note_written(id);
        self.unfinished.writer(id).ok_or(Errno::BADF)
    }

    /// Closes a file that the job is done with.
    pub(super) fn finish_file(&mut self, id: NodeId) {
        self.unfinished.end(id);
        self.unfinished.close(id);
    }

    fn append(&mut self, file: Seen, offset: u64, data: &[u8]) -> Result<()> {
        let mut writer = self.writer(file, true)?;
        rustix::fs::fcntl_setfl(writer, OFlags::APPEND)?;
        let written = writer
            .write_all(data)
            .and_then(|()| writer.stream_position());
        rustix::fs::fcntl_setfl(writer, OFlags::empty())?;
        if written.map_err(errno)? != offset.saturating_add(data.len() as u64) {
            // Home has appended, too. The replica's copy has the data in another place.
            let known = self.known_mut(file.node)?;
            known.epoch = known.epoch.wrapping_add(1);
            known.written = known.epoch;
            self.unfinished.end(file.node);
            self.refresh(file.node)?;
        }
        Ok(())
    }

    fn punch(&mut self, file: Seen, offset: u64, bytes: u64) -> Result<()> {
        let writer = self.writer(file, false)?;
        match rustix::fs::fallocate(
            writer,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            bytes,
        ) {
            Err(Errno::OPNOTSUPP) => {
                let end = offset
                    .saturating_add(bytes)
                    .min(Status::of(writer)?.stamp.size);
                let zeros = [0; 16 << 10];
                let mut starts = (offset..end).step_by(zeros.len());
                starts
                    .try_for_each(|at| {
                        writer.write_all_at(&zeros[..zeros.len().min((end - at) as usize)], at)
                    })
                    .map_err(errno)
            }
            punched => punched,
        }
    }

    fn change_xattr(&mut self, id: NodeId, name: &[u8], value: Option<&[u8]>) -> Result<()> {
        if !replica::is_shown_xattr(name) {
            return Err(Errno::OPNOTSUPP);
        }
        let fd = self.open_path(id)?;
        self.as_owner(id, |_| match value {
            Some(value) => rustix::fs::setxattr(by_proc(&fd), name, value, XattrFlags::empty()),
            None => rustix::fs::removexattr(by_proc(&fd), name)
                .or_else(|errno| (errno == Errno::NODATA).then_some(()).ok_or(errno)),
        })
    }

    fn set_times(&mut self, file: Seen, atime: Option<Time>, mtime: Time) -> Result<()> {
        let id = file.node;
        match self.begin_change(id) {
            Err(Errno::STALE) => return Ok(()),
            begun => begun?,
        }
        let (is_outdated, was_unfinished) = (self.is_outdated(file), self.unfinished.has(id));
        if is_outdated && !was_unfinished || id == NodeId::ROOT {
            return Ok(());
        }
        // The job's time could hide that home has changed the file later.
        let times = timestamps(atime, Some(mtime).filter(|_| !is_outdated));
        let place = self.place(id)?;
        let dir = self.open_directory(place.dir)?;
        let set = |times| {
            rustix::fs::utimensat(
                &dir,
                place.name.as_bytes(),
                times,
                AtFlags::SYMLINK_NOFOLLOW,
            )
        };
        match set(&times) {
            // Whoever may write another user's file can only set both of its times to the present.
            Err(Errno::PERM) if was_unfinished || self.listing(id).is_ok() => Ok(()),
            Err(Errno::PERM) => set(&Timestamps {
                last_access: timestamps(None, None).last_modification,
                ..timestamps(None, None)
            }),
            set => set,
        }
    }

    fn sync(&mut self, id: NodeId) -> Result<()> {
        let opened = match self.unfinished.writer(id) {
            Some(writer) => writer.try_clone().map_err(errno),
            None if self.listing(id).is_ok() => self.open_listing(id).map(File::from),
            None => self
                .open_file(id, OFlags::RDONLY)
                .or_else(|_| self.open_file(id, OFlags::WRONLY)),
        };
        match opened {
            Err(Errno::STALE) => Ok(()),
            opened => opened?.sync_all().map_err(errno),
        }
    }
}
