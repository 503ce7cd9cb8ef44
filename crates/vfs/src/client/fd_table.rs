//! The descriptor table of a process, as its host keeps it for all its threads.
//!
//! Each descriptor that the host has met refers to a [`Description`]. That is *delegated* if the host has an [`OpenFile`] for it,
//! and *remote* otherwise. The deputy gets the differences to its own table before the next request. Most files are closed again by then.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;

use super::forwarded::InFlight;
use super::log::Log;
use super::observations::Observer;
use super::readahead::Readahead;
use super::writes::Credit;
use super::{Shared, TableId};
use crate::messages::{
    Ask, AskFile, DATA_MAX, DelegationId, DeputyCall, Descriptors, Locks, Op, Opened, View, Writers,
};

/// Misses from which a descriptor is worth a search for other users of its offset.
const HOT_MISSES: u32 = 64;
/// Calls that may wait for the deputy before further ones are forwarded.
const PENDING_MAX: usize = 256;

/// Number of a [`Description`] within its table.
pub(super) type Key = u64;

/// What is known of an open file description, open(2).
#[derive(Default)]
pub(super) struct Description {
    /// Its descriptors, oldest first.
    pub(super) fds: Vec<i32>,
    /// It was opened on this host, and only read, written and duplicated since: it has no lock and no other descriptor.
    pub(super) is_private: bool,
    /// It reads a regular file or a directory.
    pub(super) is_input: bool,
    /// It is the only descriptor in any process by which its pipe can be written.
    pub(super) is_only_writer: bool,
    /// It writes `/dev/null`.
    pub(super) is_null: bool,
    pub(super) is_no_terminal: bool,
    /// Its last use at home was the close of a duplicate, so another close has nothing to flush.
    pub(super) is_flushed: bool,
    /// Calls that a delegation would have spared.
    pub(super) misses: u32,
    /// The write credit that it had last.
    pub(super) credit: u64,
}

impl Description {
    /// Whether it is still as unshared as it was when home was `asked` for it.
    pub(super) fn is_as_asked(&self, asked: &AskFile) -> bool {
        let is_only_writer = match asked.writers {
            Some(Writers::OnlyThis) => self.is_only_writer,
            Some(Writers::Unknown) | None => true,
        };
        is_only_writer && (self.is_private || !asked.is_private)
    }
}

/// The rights over a delegated description.
#[derive(Default)]
pub(super) struct OpenFile {
    /// `F_GETFL` of fcntl(2).
    pub(super) flags: i32,
    pub(super) kind: Opened,
    pub(super) inode: Option<DelegationId>,
    /// `None`: an unknown descriptor may share it.
    pub(super) offset: Option<u64>,
    /// `None`: the deputy has not opened it.
    pub(super) offset_at_home: Option<u64>,
    pub(super) credit: Option<Credit>,
    /// It has served for more than to be closed.
    pub(super) is_used: bool,
    /// Home has been told that the process maps it.
    pub(super) is_mapped: bool,
    pub(super) readahead: Readahead,
}

pub(super) struct Descriptor {
    pub(super) key: Key,
    /// `None`: only home knows.
    pub(super) cloexec: Option<bool>,
}

#[derive(Default)]
pub(super) struct FdTable {
    pub(super) id: TableId,
    pub(super) pid: i32,
    pub(super) program: Option<u32>,
    /// `None`: its program cannot start again, so home need not know what it has seen.
    pub(super) observer: Option<Observer>,
    /// The last [`Granted::seen`](crate::messages::Granted::seen).
    pub(super) seen: u64,
    pub(super) view: Option<View>,
    /// All open descriptors, if they are known.
    pub(super) open: Option<BTreeSet<i32>>,
    pub(super) limit: i32,
    pub(super) locks: Locks,
    pub(super) descriptors: HashMap<i32, Descriptor>,
    pub(super) descriptions: HashMap<Key, Description>,
    pub(super) files: BTreeMap<Key, OpenFile>,
    last_key: Key,
    /// Counts its logged writes to pipes, which others can notice at once, and those that a reply has followed.
    pub(super) pipe_writes: u64,
    pub(super) confirmed_writes: u64,
    /// It has had shared memory.
    pub(super) hears_guests: bool,
    /// Calls for the deputy that are not logged yet.
    pub(super) pending: Vec<DeputyCall>,
    /// Calls are logged that no request has had the deputy make.
    pub(super) is_behind: bool,
    pub(super) in_flight: Vec<InFlight>,
    pub(super) last_ticket: u64,
    /// The deputy may lack a duplicate of a remote descriptor, until a call with a later ticket than this has its reply.
    pub(super) duplicated_after: Option<u64>,
    /// Forwarded calls in a row that have failed with EBADF.
    pub(super) bad_descriptors: u32,
    /// Files in a row that home has opened, and that were closed unused.
    pub(super) unused_opens: u32,
}

impl FdTable {
    pub(super) fn new(id: TableId, pid: i32) -> FdTable {
        FdTable {
            id,
            pid,
            ..FdTable::default()
        }
    }

    pub(super) fn inherit(&mut self, parent: &FdTable) {
        (self.seen, self.limit, self.locks) = (parent.seen, parent.limit, Locks::None);
        (self.view, self.open) = (parent.view.clone(), parent.open.clone());
        self.program = parent.program;
    }

    pub(super) fn set_descriptors(&mut self, descriptors: Option<Descriptors>) {
        if let Some(Descriptors { open, limit, locks }) = descriptors {
            (self.open, self.limit, self.locks) = (Some(open.into_iter().collect()), limit, locks);
        }
    }

    /// Records that the table may differ from the deputy's.
    pub(super) fn touch(&self, shared: &mut Shared) {
        shared.dirty.insert(self.id);
    }

    pub(super) fn key(&self, fd: i32) -> Option<Key> {
        Some(self.descriptors.get(&fd)?.key)
    }

    pub(super) fn description(&self, fd: i32) -> Option<&Description> {
        self.descriptions.get(&self.key(fd)?)
    }

    /// Returns the description of `fd`, which is blank if that is new.
    pub(super) fn meet(&mut self, fd: i32) -> &mut Description {
        let key = self.key(fd).unwrap_or_else(|| {
            self.last_key += 1;
            self.attach(fd, self.last_key, None);
            self.last_key
        });
        self.descriptions.entry(key).or_default()
    }

    /// Returns the description of `fd`, which has just been made.
    pub(super) fn add(&mut self, shared: &mut Shared, fd: i32) -> &mut Description {
        self.detach(shared, fd);
        self.open.as_mut().map(|open| open.insert(fd));
        self.meet(fd)
    }

    /// Has `fd`, which refers to nothing, refer to description `key`.
    pub(super) fn attach(&mut self, fd: i32, key: Key, cloexec: Option<bool>) {
        self.descriptors.insert(fd, Descriptor { key, cloexec });
        let description = self.descriptions.entry(key).or_default();
        description.fds.push(fd);
        description.is_only_writer = false;
    }

    /// Forgets `fd`, and its description with its last descriptor.
    pub(super) fn detach(&mut self, shared: &mut Shared, fd: i32) {
        let Some(Descriptor { key, .. }) = self.descriptors.remove(&fd) else {
            return;
        };
        let fds = &mut self.descriptions.entry(key).or_default().fds;
        fds.retain(|other| *other != fd);
        if fds.is_empty() {
            self.descriptions.remove(&key);
            let inode = self.files.remove(&key).and_then(|file| file.inode);
            inode.into_iter().for_each(|id| shared.release(id));
        }
    }

    pub(super) fn detach_all(&mut self, shared: &mut Shared) {
        for fd in Vec::from_iter(self.descriptors.keys().copied()) {
            self.detach(shared, fd);
        }
    }

    pub(super) fn file(&mut self, fd: i32) -> Option<&mut OpenFile> {
        self.files.get_mut(&self.key(fd)?)
    }

    /// Whether `fd` is delegated as a `kind` of file.
    pub(super) fn is_delegated_as(&mut self, fd: i32, kind: Opened) -> bool {
        self.file(fd).is_some_and(|file| file.kind == kind)
    }

    /// Returns the delegated file of `fd` with its description, and counts it as used.
    pub(super) fn use_file(&mut self, fd: i32) -> Option<(&mut OpenFile, &mut Description)> {
        let key = self.key(fd)?;
        let file = self.files.get_mut(&key)?;
        (file.is_used, self.unused_opens) = (true, 0);
        Some((file, self.descriptions.get_mut(&key)?))
    }

    /// Makes the description of `fd` a delegated one.
    pub(super) fn install(&mut self, fd: i32, file: OpenFile, cloexec: Option<bool>) {
        self.meet(fd).is_input = file.flags & libc::O_ACCMODE == libc::O_RDONLY;
        if let Some(descriptor) = self.descriptors.get_mut(&fd) {
            descriptor.cloexec = cloexec;
            self.files.insert(descriptor.key, file);
        }
    }

    /// Whether the deputy has descriptor `fd`, or a pending call makes it.
    pub(super) fn is_at_home(&mut self, fd: i32) -> bool {
        self.file(fd)
            .is_none_or(|file| file.offset_at_home.is_some())
    }

    pub(super) fn may_defer(&self) -> bool {
        self.pending.len() < PENDING_MAX
    }

    /// Returns the open descriptors, unless a forwarded call is changing them.
    pub(super) fn stable(&self) -> Option<&BTreeSet<i32>> {
        self.open.as_ref().filter(|_| !self.is_changing())
    }

    /// Returns the first free descriptor from `lowest` on.
    pub(super) fn first_free(&self, lowest: i32) -> Option<i32> {
        let open = self.stable().filter(|_| self.locks != Locks::Any)?;
        (lowest..self.limit).find(|fd| !open.contains(fd))
    }

    /// Asks for the delegation of `fd`. Its oldest duplicate stands for it: that is the least likely to be replaced.
    pub(super) fn ask_for(&mut self, fd: i32) -> AskFile {
        let of = self.meet(fd);
        let is_hot = of.misses >= HOT_MISSES && of.misses.is_power_of_two();
        let oldest = of.fds.first().copied().filter(|_| of.is_private);
        AskFile {
            fd: oldest.or(Some(fd)),
            is_private: of.is_private,
            is_hot,
            credit: of.credit.max(if is_hot { DATA_MAX } else { 0 }),
            ..AskFile::default()
        }
    }

    /// Counts a call that is forwarded because `fd` is remote. Asks for its delegation ever more rarely, and at once if
    /// the call transfers many `bytes`.
    pub(super) fn miss(&mut self, fd: i32, bytes: u64) -> Ask {
        let of = self.meet(fd);
        of.misses = of.misses.wrapping_add(1);
        let is_due = (of.misses >= 2 || bytes >= DATA_MAX) && of.misses.is_power_of_two();
        Ask {
            file: is_due.then(|| self.ask_for(fd)),
            ..Ask::default()
        }
    }

    pub(super) fn is_lagging(&self) -> bool {
        let differs = |file: &OpenFile| file.offset.is_some() && file.offset != file.offset_at_home;
        self.is_behind || !self.pending.is_empty() || self.files.values().any(differs)
    }

    /// Adds the calls with which the deputy opens the files that were opened here.
    pub(super) fn open_at_home(&mut self) {
        let files = self.files.iter_mut();
        for (key, file) in files.filter(|(_, file)| file.offset_at_home.is_none()) {
            file.offset_at_home = Some(0);
            let fds = self.descriptions.get(key).map_or(&[][..], |of| &of.fds);
            for &fd in fds {
                let cloexec = self
                    .descriptors
                    .get(&fd)
                    .is_some_and(|of| of.cloexec == Some(true));
                let flags = file.flags | if cloexec { libc::O_CLOEXEC } else { 0 };
                self.pending.extend(match fd == fds[0] {
                    true => file.inode.map(|id| DeputyCall::Open { id, flags, fd }),
                    false => Some(DeputyCall::Dup {
                        from: fds[0],
                        fd,
                        cloexec,
                    }),
                });
            }
        }
    }

    /// Logs the calls that make the deputy's table equal to this one.
    pub(super) fn log_changes(&mut self, log: &mut Log) {
        self.open_at_home();
        for (key, file) in &mut self.files {
            if let Some(offset) = file.offset
                && file.offset_at_home.replace(offset) != Some(offset)
                && let Some(&fd) = self.descriptions.get(key).and_then(|of| of.fds.first())
            {
                self.pending.push(DeputyCall::Seek { fd, offset });
            }
        }
        self.is_behind |= !self.pending.is_empty();
        let pid = self.pid;
        for call in self.pending.drain(..) {
            log.push(Op::Deputy { pid, call });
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

    /// Returns the rights over a description to home, if it is delegated.
    pub(super) fn return_file(&mut self, shared: &mut Shared, key: Key) {
        if !self.files.contains_key(&key) {
            return;
        }
        // The deputy's open has to precede the `Forget` of its file.
        self.log_changes(&mut shared.log);
        self.touch(shared);
        let file = self.files.remove(&key).unwrap_or_default();
        if let Some(Credit { fd, .. }) = file.credit {
            shared.log.push(Op::ReturnCredit { pid: self.pid, fd });
        }
        file.inode.into_iter().for_each(|id| shared.release(id));
    }

    pub(super) fn end(mut self, shared: &mut Shared) {
        shared.dirty.remove(&self.id);
        self.detach_all(shared);
        shared.log.forget_process(self.pid);
    }
}
