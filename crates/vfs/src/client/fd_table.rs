//! The descriptor table of a process, as its host keeps it for all its threads.
//!
//! A descriptor is *delegated* if the host may use its open file description, and *remote* otherwise. The deputy gets
//! the differences to its own table before the next request. Most files are closed again by then.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;

use super::forwarded::InFlight;
use super::log::Log;
use super::readahead::Readahead;
use super::sample::Sample;
use super::writes::{Credit, Stream};
use super::{Shared, TableId};
use crate::messages::{Ask, AskFile, DATA_MAX, DelegationId, DeputyCall, Descriptors, Op, View};

/// A delegated open file description.
#[derive(Default)]
pub(super) struct OpenFile {
    /// `F_GETFL` of fcntl(2).
    pub(super) flags: i32,
    pub(super) inode: Option<DelegationId>,
    /// `None`: another descriptor may share it.
    pub(super) offset: Option<u64>,
    pub(super) offset_at_home: u64,
    /// It was opened on this host, and only read and written since: it has no lock and no other user.
    pub(super) is_private: bool,
    pub(super) credit: Option<Credit>,
    /// All its content, while it is written and nobody else has it open.
    pub(super) written: Option<Vec<u8>>,
    /// Home has been told that the process maps it.
    pub(super) is_mapped: bool,
    pub(super) readahead: Readahead,
}

/// A delegated descriptor.
pub(super) struct Slot {
    /// Key in [`FdTable::files`].
    pub(super) file: u64,
    /// `None`: only home knows.
    pub(super) cloexec: Option<bool>,
    /// The same in the deputy, if that has the descriptor.
    pub(super) at_home: Option<Option<bool>>,
}

/// What is known of a remote descriptor.
#[derive(Default)]
pub(super) struct Remote {
    pub(super) is_private: bool,
    /// It is an end of a pipe that the process or its parent has made.
    pub(super) is_pipe: bool,
    /// Calls that a delegation would have spared.
    pub(super) misses: u32,
    /// The write credit that it had last.
    pub(super) credit: u64,
}

#[derive(Default)]
pub(super) struct FdTable {
    pub(super) id: TableId,
    pub(super) pid: i32,
    pub(super) program: Option<u32>,
    /// The last [`Granted::seen`](crate::messages::Granted::seen).
    pub(super) seen: u64,
    /// When the process was last [informed](super::validity), and its count of signals then.
    pub(super) informed_at: std::time::Duration,
    pub(super) signals: Option<u64>,
    pub(super) view: Option<View>,
    /// All open descriptors, if they are known.
    pub(super) open: Option<BTreeSet<i32>>,
    pub(super) limit: i32,
    pub(super) has_locks: bool,
    pub(super) slots: BTreeMap<i32, Slot>,
    pub(super) files: HashMap<u64, OpenFile>,
    pub(super) last_file: u64,
    pub(super) remote: HashMap<i32, Remote>,
    pub(super) stream: Option<Stream>,
    pub(super) sample: Option<Sample>,
    /// Calls for the deputy that are not logged yet.
    pub(super) pending: Vec<DeputyCall>,
    /// Calls are logged that no request has had the deputy make.
    pub(super) is_behind: bool,
    pub(super) in_flight: Vec<InFlight>,
    pub(super) last_ticket: u64,
    /// Forwarded calls in a row that have failed with EBADF.
    pub(super) bad_descriptors: u32,
    /// Forwarded opens since a delegated descriptor was last used for more than to be closed.
    pub(super) unused_opens: u32,
}

impl FdTable {
    pub(super) fn new(id: TableId, pid: i32) -> FdTable {
        FdTable {
            id,
            pid,
            has_locks: true,
            ..FdTable::default()
        }
    }

    pub(super) fn inherit(&mut self, parent: &FdTable) {
        (self.seen, self.limit, self.has_locks) = (parent.seen, parent.limit, false);
        (self.view, self.open) = (parent.view.clone(), parent.open.clone());
        self.program = parent.program;
        let pipes = parent.remote.iter().filter(|(_, remote)| remote.is_pipe);
        self.remote.extend(pipes.map(|(fd, _)| {
            (
                *fd,
                Remote {
                    is_pipe: true,
                    ..Remote::default()
                },
            )
        }));
    }

    pub(super) fn set_descriptors(&mut self, descriptors: Option<Descriptors>) {
        if let Some(Descriptors {
            open,
            limit,
            has_locks,
        }) = descriptors
        {
            (self.open, self.limit, self.has_locks) =
                (Some(open.into_iter().collect()), limit, has_locks);
        }
    }

    /// Records that the table may differ from the deputy's.
    pub(super) fn touch(&self, shared: &mut Shared) {
        shared.dirty.insert(self.id);
    }

    pub(super) fn file(&mut self, fd: i32) -> Option<&mut OpenFile> {
        self.files.get_mut(&self.slots.get(&fd)?.file)
    }

    /// Returns the open descriptors, unless a forwarded call is changing them.
    pub(super) fn stable(&self) -> Option<&BTreeSet<i32>> {
        self.open.as_ref().filter(|_| !self.is_changing())
    }

    /// Allocates the first free descriptor from `lowest` on.
    pub(super) fn allocate(&mut self, lowest: i32) -> Option<i32> {
        let open = self.stable().filter(|_| !self.has_locks)?;
        let fd = (lowest..self.limit).find(|fd| !open.contains(fd))?;
        self.open.as_mut()?.insert(fd);
        Some(fd)
    }

    /// Makes `fd` the first descriptor of `file`.
    pub(super) fn install(
        &mut self,
        fd: i32,
        file: OpenFile,
        cloexec: Option<bool>,
        is_at_home: bool,
    ) {
        self.last_file += 1;
        self.files.insert(self.last_file, file);
        let at_home = is_at_home.then_some(cloexec);
        self.slots.insert(
            fd,
            Slot {
                file: self.last_file,
                cloexec,
                at_home,
            },
        );
    }

    /// Counts a call that is forwarded because `fd` is remote. Asks for its delegation ever more rarely, and at once if
    /// the call transfers many `bytes`.
    pub(super) fn miss(&mut self, fd: i32, bytes: u64) -> Ask {
        let is_private = self.file(fd).map(|file| file.is_private);
        let remote = self.remote.entry(fd).or_default();
        remote.misses = remote.misses.wrapping_add(1);
        let file = AskFile {
            fd: Some(fd),
            is_private: is_private.unwrap_or(remote.is_private),
            credit: remote.credit,
            ..AskFile::default()
        };
        let is_due = (remote.misses >= 2 || bytes >= DATA_MAX) && remote.misses.is_power_of_two();
        Ask {
            file: is_due.then_some(file),
            ..Ask::default()
        }
    }

    pub(super) fn is_lagging(&self) -> bool {
        let has_moved = |file: &OpenFile| file.offset.is_some_and(|at| at != file.offset_at_home);
        self.is_behind
            || !self.pending.is_empty()
            || self
                .slots
                .values()
                .any(|slot| slot.at_home != Some(slot.cloexec))
            || self.files.values().any(has_moved)
    }

    /// Logs the calls that make the deputy's table equal to this one.
    pub(super) fn log_changes(&mut self, log: &mut Log) {
        let mut calls = std::mem::take(&mut self.pending);
        let is_stale = |slot: &Slot| slot.at_home != Some(slot.cloexec);
        let stale = self.slots.iter().filter(|(_, slot)| is_stale(slot));
        for (fd, key) in Vec::from_iter(stale.map(|(fd, slot)| (*fd, slot.file))) {
            let twin = self
                .slots
                .iter()
                .find(|(_, slot)| slot.file == key && slot.at_home.is_some());
            let from = twin.map(|(from, _)| *from);
            let (Some(slot), Some(file)) = (self.slots.get_mut(&fd), self.files.get_mut(&key))
            else {
                continue;
            };
            let cloexec = slot.cloexec == Some(true);
            calls.extend(match (slot.at_home.replace(slot.cloexec), from) {
                (Some(_), _) => Some(DeputyCall::SetCloexec { fd, cloexec }),
                (None, Some(from)) => Some(DeputyCall::Dup { from, fd, cloexec }),
                (None, None) => {
                    file.offset_at_home = 0;
                    let flags = file.flags | if cloexec { libc::O_CLOEXEC } else { 0 };
                    file.inode.map(|id| DeputyCall::Open { id, flags, fd })
                }
            });
        }
        for (&fd, slot) in &self.slots {
            if let Some(file) = self.files.get_mut(&slot.file)
                && let Some(offset) = file.offset
                && std::mem::replace(&mut file.offset_at_home, offset) != offset
            {
                calls.push(DeputyCall::Seek { fd, offset });
            }
        }
        self.is_behind |= !calls.is_empty();
        for call in calls {
            log.push(Op::Deputy {
                pid: self.pid,
                call,
            });
        }
    }

    /// Returns the open file of `fd` to home, if it is delegated.
    pub(super) fn return_descriptor(&mut self, shared: &mut Shared, fd: i32) {
        if let Some(slot) = self.slots.get(&fd) {
            self.return_file(shared, slot.file);
        }
    }

    /// Returns the matching open files to home.
    pub(super) fn return_files(
        &mut self,
        shared: &mut Shared,
        is_meant: impl Fn(&OpenFile) -> bool,
    ) {
        let meant = self.files.iter().filter(|(_, file)| is_meant(file));
        for key in Vec::from_iter(meant.map(|(key, _)| *key)) {
            self.return_file(shared, key);
        }
    }

    fn return_file(&mut self, shared: &mut Shared, key: u64) {
        // The deputy's open has to precede the `Forget` of its file.
        self.log_changes(&mut shared.log);
        self.touch(shared);
        let Some(file) = self.files.remove(&key) else {
            return;
        };
        let all = self.slots.extract_if(.., |_, slot| slot.file == key);
        let fds = Vec::from_iter(all.map(|(fd, _)| fd));
        for &fd in &fds {
            let remote = self.remote.entry(fd).or_default();
            remote.is_private = file.is_private && fds.len() == 1;
            if let Some(credit) = &file.credit {
                remote.credit = credit.granted;
                shared.log.push(Op::ReturnCredit { pid: self.pid, fd });
            }
        }
        file.inode.into_iter().for_each(|id| shared.release(id));
    }

    /// Drops the table. Only its writes still matter.
    pub(super) fn end(self, shared: &mut Shared) {
        shared.dirty.remove(&self.id);
        for call in self.pending {
            if matches!(call, DeputyCall::Write { .. }) {
                shared.log.push(Op::Deputy {
                    pid: self.pid,
                    call,
                });
            }
        }
        self.files
            .values()
            .filter_map(|file| file.inode)
            .for_each(|id| shared.release(id));
    }
}
