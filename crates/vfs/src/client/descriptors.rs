//! Calls about one descriptor, other than reads and writes.

use super::fd_table::FdTable;
use super::{Answer, Client, Shared, Source, TableId};
use crate::call::Command;
use crate::messages::{Ask, Content, DelegationId, DeputyCall, Digest, Kind, Locks, Op, Opened};

/// Offsets up to this are valid on every file system that is delegated.
pub(super) const OFFSET_MAX: u64 = 1 << 34;

impl FdTable {
    pub(super) fn command(
        &mut self,
        shared: &mut Shared,
        fd: i32,
        command: Command,
    ) -> Result<Answer, Ask> {
        if self.stable().is_some_and(|open| !open.contains(&fd))
            && !matches!(command, Command::Dup { .. })
        {
            return Ok(Answer::Value(-i64::from(libc::EBADF)));
        }
        // Home describes no table that another process shares, and what was learned of such a one may be outdated.
        let is_own = self.limit > 0 || self.file(fd).is_some();
        let answer = match command {
            Command::GetCloexec | Command::IsTerminal if !is_own => None,
            Command::Close => self.close(shared, fd).map(|()| Answer::Value(0)),
            Command::Dup { target, cloexec } => self
                .duplicate(shared, fd, target, cloexec)
                .map(|new| Answer::Value(new.into())),
            Command::GetCloexec => self
                .descriptors
                .get(&fd)
                .and_then(|of| of.cloexec)
                .map(|is_set| Answer::Value(is_set.into())),
            Command::SetCloexec(cloexec) => {
                self.set_cloexec(fd, cloexec).map(|()| Answer::Value(0))
            }
            Command::IsTerminal
                if self.is_delegated_as(fd, Opened::File)
                    || self.description(fd).is_some_and(|of| of.is_no_terminal) =>
            {
                Some(Answer::Value(-i64::from(libc::ENOTTY)))
            }
            _ if self.is_delegated_as(fd, Opened::File) => self.about_file(shared, fd, command),
            _ => None,
        };
        answer
            .inspect(|_| self.touch(shared))
            .ok_or_else(|| self.ask_after(fd, command))
    }

    /// Returns what is to come with the reply to a `command` that is forwarded.
    fn ask_after(&mut self, fd: i32, command: Command) -> Ask {
        // Daemons close all descriptors up to their limit.
        let closes_all = self.bad_descriptors >= 4 && self.bad_descriptors.is_power_of_two();
        let mut ask = Ask::default();
        match command {
            _ if closes_all && self.stable().is_none() => ask.descriptors = true,
            Command::List(_) | Command::Seek { .. } if self.file(fd).is_none() => {
                ask = self.miss(fd, 0)
            }
            Command::Dup { .. }
                if (self.open.is_none() || self.locks != Locks::None) && !self.is_changing() =>
            {
                ask.descriptors = self.miss(fd, 0).file.is_some();
            }
            _ => {}
        }
        ask
    }

    fn set_cloexec(&mut self, fd: i32, cloexec: bool) -> Option<()> {
        (self.file(fd).is_some() && self.may_defer()).then_some(())?;
        if self.descriptors.get_mut(&fd)?.cloexec.replace(cloexec) != Some(cloexec)
            && self.is_at_home(fd)
        {
            self.pending.push(DeputyCall::SetCloexec { fd, cloexec });
        }
        Some(())
    }

    /// Answers a `command` that needs the delegation of the open file.
    fn about_file(&mut self, shared: &Shared, fd: i32, command: Command) -> Option<Answer> {
        let (file, description) = self.use_file(fd)?;
        let inode = file.inode.and_then(|id| shared.dentries.inode(id));
        let value = match command {
            Command::Attrs(format) => {
                let attrs = inode?.attrs?;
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
                let size = match kind {
                    Some(Kind::File { size, .. }) => Some(*size),
                    Some(Kind::Directory(_)) if (offset, whence) != (0, libc::SEEK_SET) => {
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
            Command::GetFlags if description.is_private => file.flags.into(),
            Command::Advise => 0,
            _ => return None,
        };
        Some(Answer::Value(value))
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
        let (file, _) = self.tables.get_mut(&table)?.use_file(fd)?;
        let id = file
            .inode
            .filter(|_| file.flags & libc::O_ACCMODE == libc::O_RDONLY)?;
        let source = self.shared.dentries.source(id);
        Some((id, source.filter(|of| !of.path.is_empty())))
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
            for file in table.files.values_mut() {
                file.is_mapped = false;
            }
            let pid = table.pid;
            self.shared.log.push(Op::Unmap { pid, device, inode });
        }
    }
}
