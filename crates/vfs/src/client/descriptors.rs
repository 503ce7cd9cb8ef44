//! Calls about one descriptor, other than reads and writes.

use super::fd_table::{FdTable, Slot};
use super::{Answer, Caller, Client, Shared, Source, TableId};
use crate::call::Command;
use crate::messages::{Ask, Content, DelegationId, DeputyCall, Digest, Kind, Op, Probe};

/// Offsets up to this are valid on every file system that is delegated.
pub(super) const OFFSET_MAX: u64 = 1 << 34;

impl FdTable {
    pub(super) fn command(
        &mut self,
        shared: &mut Shared,
        caller: &Caller,
        fd: i32,
        command: Command,
    ) -> Result<Answer, Ask> {
        if self.slots.contains_key(&fd) {
            if command != Command::Close {
                self.unused_opens = 0;
            }
            let answer = self.try_command(shared, fd, command);
            self.touch(shared);
            return answer.ok_or_else(Ask::default);
        }
        let is_pipe = self.remote.get(&fd).is_some_and(|remote| remote.is_pipe);
        match self.stable() {
            Some(open) if !open.contains(&fd) => Ok(Answer::Value(-i64::from(libc::EBADF))),
            // Daemons close all descriptors up to their limit.
            None if self.bad_descriptors >= 4 && self.bad_descriptors.is_power_of_two() => {
                Err(Ask {
                    descriptors: true,
                    ..Ask::default()
                })
            }
            _ => match command {
                Command::List(_) | Command::Seek { .. } => Err(self.miss(fd, 0)),
                Command::IsTerminal if (0..=2).contains(&fd) => {
                    self.probe(caller, Probe::Terminal(fd))
                }
                Command::Close if is_pipe && caller.may_write && caller.epoch.is_some() => {
                    self.close_pipe(caller, fd);
                    self.touch(shared);
                    Ok(Answer::Value(0))
                }
                _ => Err(Ask::default()),
            },
        }
    }

    fn try_command(&mut self, shared: &mut Shared, fd: i32, command: Command) -> Option<Answer> {
        let may_reopen = self.ids().is_ok();
        let slot = self.slots.get_mut(&fd)?;
        let (key, file) = (slot.file, self.files.get_mut(&slot.file)?);
        let inode = file.inode.and_then(|id| shared.dentries.inode(id));
        // Closing anything else has an effect at home: on a lock, a reader or a write error.
        let is_replaceable = file.is_private && file.flags & libc::O_ACCMODE == libc::O_RDONLY;
        let value = match command {
            Command::Attrs(format) => {
                let is_current = file.credit.as_ref().is_none_or(|credit| credit.is_unused());
                let attrs = inode.filter(|_| is_current)?.attrs?;
                return Some(Answer::Output(0, attrs.encode(format)));
            }
            Command::List(room) => {
                let (Kind::Directory(Some(listing)), Some(from)) = (&inode?.kind, file.offset)
                else {
                    return None;
                };
                let (records, next) = listing.read(from, room)?;
                file.offset = Some(next);
                return Some(Answer::Data {
                    pieces: vec![records.to_vec().into()],
                    from: Some(from),
                });
            }
            Command::Seek { offset, whence } => {
                let (kind, current) = (inode.map(|inode| &inode.kind), file.offset?);
                let size = match (kind, &file.written) {
                    (_, Some(written)) => Some(written.len() as u64),
                    (Some(Kind::File { size, .. }), _) if file.credit.is_none() => Some(*size),
                    (Some(Kind::Directory(_)), _) if (offset, whence) != (0, libc::SEEK_SET) => {
                        return None;
                    }
                    _ => None,
                };
                let is_in_data = matches!(kind, Some(Kind::File { size, content: Content::Hashed(digest) })
                    if digest.is_dense && (offset as u64) < *size);
                let (base, offset) = match whence {
                    libc::SEEK_SET => (0, offset),
                    libc::SEEK_CUR => (current, offset),
                    libc::SEEK_END => (size?, offset),
                    libc::SEEK_DATA if is_in_data => (0, offset),
                    libc::SEEK_HOLE if is_in_data => (size?, 0),
                    _ => return None,
                };
                let most = OFFSET_MAX.max(current).max(size.unwrap_or(0));
                let target = base
                    .checked_add_signed(offset)
                    .filter(|target| *target <= most)?;
                file.offset = Some(target);
                target as i64
            }
            Command::Close if is_replaceable && !self.has_locks => {
                self.close(shared, fd);
                0
            }
            Command::Dup { lowest, cloexec }
                if is_replaceable && may_reopen && inode.is_some_and(|inode| inode.is_open) =>
            {
                let new = self.allocate(lowest)?;
                self.slots.insert(
                    new,
                    Slot {
                        file: key,
                        cloexec: Some(cloexec),
                        at_home: None,
                    },
                );
                new.into()
            }
            Command::Close | Command::Dup { .. } => return None,
            Command::GetCloexec => slot.cloexec?.into(),
            Command::SetCloexec(cloexec) => {
                slot.cloexec = Some(cloexec);
                0
            }
            Command::GetFlags if file.is_private => file.flags.into(),
            Command::GetFlags => return None,
            Command::IsTerminal => -i64::from(libc::ENOTTY),
            Command::Advise => 0,
        };
        Some(Answer::Value(value))
    }

    fn close(&mut self, shared: &mut Shared, fd: i32) {
        let Some(slot) = self.slots.remove(&fd) else {
            return;
        };
        self.remote.remove(&fd);
        self.open.as_mut().map(|open| open.remove(&fd));
        self.in_flight
            .iter_mut()
            .for_each(|call| call.overlaps.descriptors = true);
        self.pending
            .extend(slot.at_home.map(|_| DeputyCall::Close(fd)));
        if self.slots.values().all(|other| other.file != slot.file)
            && let Some(id) = self.files.remove(&slot.file).and_then(|file| file.inode)
        {
            shared.release(id);
        }
    }
}

impl Client {
    /// Sets the offset of a delegated descriptor.
    pub fn set_offset(&mut self, table: TableId, fd: i32, offset: u64) {
        if let Some(table) = self.tables.get_mut(&table)
            && let Some(file) = table.file(fd).filter(|file| file.offset.is_some())
        {
            file.offset = Some(offset);
            table.touch(&mut self.shared);
        }
    }

    /// Returns the delegated file that `fd` reads, and its content if that has a path and a digest.
    pub fn source(&mut self, table: TableId, fd: i32) -> Option<(DelegationId, Option<Source>)> {
        let file = self.tables.get_mut(&table)?.file(fd)?;
        let id = file
            .inode
            .filter(|_| file.flags & libc::O_ACCMODE == libc::O_RDONLY)?;
        let source = self.shared.dentries.source(id);
        // On a network file system a delegation does not show that nobody has the file open for writing. Libraries are trusted.
        let is_local = self.shared.dentries.validity(id).is_none();
        let is_library =
            |path: &[u8]| path.ends_with(b".so") || path.windows(4).any(|part| part == b".so.");
        Some((
            id,
            source
                .filter(|source| !source.path.is_empty() && (is_local || is_library(&source.path))),
        ))
    }

    /// Records the digest that home has named for a mapping of a delegated file.
    pub fn set_digest(&mut self, id: DelegationId, digest: Digest) {
        self.shared.dentries.set_digest(id, digest);
    }

    /// Logs that a process maps `source` by `fd`. Returns `false` if that has been recalled.
    pub fn map(&mut self, table: TableId, fd: i32, source: &Source) -> bool {
        let Some(table) = self.tables.get_mut(&table) else {
            return false;
        };
        let (pid, id, hash) = (table.pid, source.id, source.digest.hash);
        let Some(file) = table.file(fd).filter(|file| file.inode == Some(id)) else {
            return false;
        };
        if !std::mem::replace(&mut file.is_mapped, true) {
            self.shared.log.push(Op::Map { pid, id, hash });
        }
        true
    }

    /// Logs that a process has unmapped the file with these numbers in `/proc/PID/maps`.
    pub fn unmap(&mut self, table: TableId, device: (u32, u32), inode: u64) {
        if let Some(table) = self.tables.get_mut(&table) {
            table
                .files
                .values_mut()
                .for_each(|file| file.is_mapped = false);
            self.shared.log.push(Op::Unmap {
                pid: table.pid,
                device,
                inode,
            });
        }
    }
}
