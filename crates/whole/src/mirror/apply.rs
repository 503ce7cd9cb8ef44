//! Applying a replica's log. Each change first checks that home's files are as the job has seen them.

use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::fs::FileExt;

use foldhash::{HashMap, HashSet};
use replica::{Change, Kind, NodeId, Place, Seen, Seq, Time, Update};
use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, RenameFlags, Timestamps, XattrFlags};
use rustix::io::{Errno, Result};

use super::content::errno;
use super::create::New;
use super::status::Status;
use super::{Mirror, by_proc, is_of_container};
use crate::clock::timestamps;

/// The state of the batch that is being applied.
#[derive(Default)]
pub(super) struct Applying {
    /// Files that it has changed. Their new stamps are no changes of home.
    pub(super) changing: HashSet<NodeId>,
    /// Files that it is done with, and their epochs then.
    changed: HashMap<NodeId, u32>,
}

impl Applying {
    pub(super) fn is_changing(&self, id: NodeId) -> bool {
        self.changing.contains(&id)
    }
}

impl Mirror {
    /// Applies changes, after which home has the log up to `reached`. Those that fail become [problems](Self::take_problems).
    pub(crate) fn apply(&mut self, changes: Vec<Change>, reached: Seq) {
        self.catch_up();
        let mut afterwards = Vec::new();
        for change in changes {
            match change {
                // A write that follows an unlock at home must not count as the job's.
                Change::RefreshName(_) | Change::RefreshFile(_) | Change::Unlock { .. } => {
                    afterwards.push(change)
                }
                _ if self.follows_failure(&change) => {}
                _ => {
                    if let Err(errno) = self.make(&change) {
                        self.fail(&change, errno);
                    }
                }
            }
        }
        self.applied = self.applied.max(reached);
        self.updates.push(Update::Applied(self.applied));
        self.settle();
        for change in afterwards {
            // ESTALE: the replica has been told that the file or its directory is gone.
            let _ = self.make(&change);
        }
    }

    /// Takes the stamps of the files that the batch has changed.
    pub(super) fn settle(&mut self) {
        self.close_writers();
        let mut changed = std::mem::take(&mut self.applying.changed);
        let epoch = |id: &NodeId| Some((*id, self.nodes.get(id)?.epoch));
        changed.extend(self.applying.changing.iter().filter_map(epoch));
        for (id, epoch) in changed {
            if let Ok(status) = self.restat(id)
                && let Ok(found) = self.describe(id, &status)
                && found.epoch == epoch
            {
                self.updates.push(Update::Settled(id, found.attr));
            }
        }
        self.applying.changing.clear();
    }

    /// Takes the stamp of a file now. What happens to it during the rest of the batch is home's change.
    fn end_change(&mut self, id: NodeId) {
        // ESTALE: the replica has been told that the file is gone.
        let _ = self.restat(id);
        if self.applying.changing.remove(&id)
            && let Some(known) = self.nodes.get(&id)
        {
            self.applying.changed.insert(id, known.epoch);
        }
    }

    /// Looks for home's changes of a file, before the batch changes it.
    pub(super) fn begin_change(&mut self, id: NodeId) -> Result<()> {
        if !self.applying.is_changing(id) {
            self.restat(id)?;
            self.check_writable(id)?;
            self.applying.changing.insert(id);
            self.watches.audited.insert(id);
        }
        Ok(())
    }

    /// The same for a name and its directory. Returns the file that has the name.
    pub(super) fn begin_change_at(&mut self, place: &Place) -> Result<Option<NodeId>> {
        if is_of_container(place) {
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

    fn make(&mut self, change: &Change) -> Result<()> {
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
                self.set_times(*file, *atime, *mtime)?;
                self.unfinished.end(file.node);
                self.end_change(file.node);
                Ok(())
            }
            Change::Sync(id) => self.sync(*id),
            Change::Unlock { node, lock } => {
                self.locks.lower(*node, *lock);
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
        self.unfinished.writers.remove(&id);
        self.unfinished.end(id);
        self.applying.changed.remove(&id);
        self.applying.changing.remove(&id);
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
        if other.is_some_and(|other| !is_expected(other)) {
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
        // The journal names files by their paths.
        let moves_unfinished = [id]
            .into_iter()
            .chain(other)
            .any(|id| self.unfinished.has(id) || self.listing(id).is_ok());
        if moves_unfinished {
            self.close_writers();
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
        if moves_unfinished {
            self.close_writers();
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

    fn writer(&mut self, file: Seen, is_append: bool) -> Result<&File> {
        let id = file.node;
        match self.begin_change(id) {
            Err(Errno::STALE) => self.divert_content(file)?,
            Ok(()) if !is_append && self.is_outdated(file) => self.divert_content(file)?,
            begun => begun?,
        }
        let was_writing = self.unfinished.is_writing(id);
        if !self.unfinished.writers.contains_key(&id) {
            self.prepare_writer();
            let opened = self.as_owner(id, |mirror| mirror.open_file(id, OFlags::WRONLY))?;
            self.unfinished.writers.insert(id, opened);
        }
        // A file that has home's appends, too, must not hide them behind an old date.
        if !was_writing && !self.is_outdated(file) {
            self.unfinished.begin(id, self.path(id));
        }
        self.unfinished.writers.get(&id).ok_or(Errno::BADF)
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
        if !name.starts_with(b"user.") {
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
        let opened = match self.unfinished.writers.get(&id) {
            Some(writer) => writer.try_clone().map_err(errno),
            None if self.listing(id).is_ok() => self.open_listing(id).map(File::from),
            None => self
                .open_file(id, OFlags::RDONLY)
                .or_else(|_| self.open_file(id, OFlags::WRONLY)),
        };
        // Home has time for changes of its own meanwhile.
        self.close_writers();
        Vec::from_iter(self.applying.changing.iter().copied())
            .into_iter()
            .for_each(|id| self.end_change(id));
        match opened {
            Err(Errno::STALE) => Ok(()),
            opened => opened?.sync_all().map_err(errno),
        }
    }
}
