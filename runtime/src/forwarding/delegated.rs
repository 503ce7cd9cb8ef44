//! Answers calls by the host's [delegations](crate::files::delegations), and keeps those right around the calls that go
//! home.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use sys::thread::lock;
use syscalls::{GuestMemory, Row};
use vfs::Client;
use vfs::call::{Call, Command};
use vfs::client::{Answer, Caller, Forwarded, Missing, Piece};
use vfs::messages::{Ask, DATA_MAX};
use zerocopy::IntoBytes;

use super::own_calls::{NOTHING, RENEW};
use super::remote_call::{Verdict, Worker};
use super::round_trip;
use crate::guest::Thread;
use crate::supervisor::Supervisor;

/// Most bytes of a read that are gathered at once.
const READ_BYTES_MAX: u64 = 4 << 20;

/// A call that is left to home.
#[derive(Default)]
pub(crate) struct Miss {
    /// The delegations that are to come with its reply.
    pub(crate) ask: Ask,
    /// Bytes that it has transferred here.
    pub(crate) done: u64,
    /// What it is, if it is about files.
    pub(crate) call: Option<Call>,
}

impl From<Ask> for Miss {
    fn from(ask: Ask) -> Miss {
        Miss {
            ask,
            ..Miss::default()
        }
    }
}

impl Supervisor {
    pub(crate) fn caller(&self, thread: &Thread) -> Caller {
        let process = &thread.process;
        Caller {
            table: process.table,
            now: self.delegations.now(),
            rtt: round_trip::time(),
            // Through paged memory it could tell another host of a write that is still in the log.
            may_write: process.apart().is_none(),
            epoch: None,
            signals: match self.shares_memory(thread) {
                false => Some(process.arrivals.load(SeqCst)),
                // Inverted, so that it differs from the number before it has shared memory.
                true => process.apart().is_none().then(|| !crate::news::count()),
            },
        }
    }

    /// Returns [`Caller::epoch`] for a sample. `None`: the process can talk to others through its memory.
    pub(crate) fn sample_epoch(&self, thread: &Thread) -> Option<u64> {
        let process = &thread.process;
        let is_private =
            Arc::strong_count(&process.memory_shared) == 1 && !self.shares_memory(thread);
        is_private.then(|| process.arrivals.load(SeqCst))
    }

    /// Defers telling home that `thread` takes the name at address `at`. That of the leader names the process, even as a zombie.
    pub(crate) fn defer_name(&self, thread: &Thread, at: u64) -> bool {
        let mut name = [0; 16];
        thread.tid != thread.process.pid
            && self.sample_epoch(thread).is_some()
            && thread.memory().read(at, &mut name).is_ok()
            && self
                .delegations
                .with(|client| client.name_thread(thread.process.table, thread.tid, name))
    }

    /// Returns the descriptor whose writes a thread may defer, and whether it has deferred a write or a close.
    pub(crate) fn stream(&self, thread: &Thread) -> Option<(i32, bool)> {
        let table = thread.process.table;
        self.delegations.with(|client| client.stream(table))
    }

    /// Answers a call about a descriptor that is known not to be open.
    pub(crate) fn answer_closed(&self, thread: &Thread, fd: i32) -> Option<i64> {
        let (caller, call) = (self.caller(thread), Call::Descriptor(fd, Command::GetFlags));
        match self
            .delegations
            .with(|client| client.answer(&caller, &call))
        {
            Ok(Answer::Value(errno @ ..0)) => Some(errno),
            _ => None,
        }
    }

    /// Has the deputies of these tables, which are sorted, make the calls that were answered here. Does not wait for them.
    pub(crate) fn catch_up(&self, tables: &[u64]) {
        let mut left = tables.to_vec();
        for thread in self.threads.all() {
            if let Ok(at) = left.binary_search(&thread.process.table)
                && let Some(mut link) = thread.link.try_lock()
                && let Some(link) = link.as_mut()
            {
                link.catch_up();
                left.remove(at);
            }
        }
    }

    /// Logs the files that are no longer [mapped](crate::files::unmapped), before a call of `thread`.
    pub(crate) fn report_unmapped(&self, thread: &Thread) {
        // Another thread may be about to map the file again.
        if !thread.process.is_alone() || lock(&thread.state).mapped_data.is_empty() {
            return;
        }
        let mut data = std::mem::take(&mut lock(&thread.state).mapped_data);
        let gone = data.take_unmapped(&self.files, thread.outer);
        lock(&thread.state).mapped_data = data;
        for file in gone {
            self.delegations
                .with(|client| client.unmap(thread.process.table, file.device, file.inode));
        }
    }

    /// Lets the next request of any guest see the calls of all others.
    pub(crate) fn catch_up_all(&self) {
        let mut lagging = self.delegations.with(Client::lagging);
        lagging.sort_unstable();
        self.catch_up(&lagging);
        self.delegations.with(Client::barrier);
    }
}

/// Whether a path may show the descriptors or threads of another process: proc_pid_fd(5), proc_pid_task(5).
fn names_descriptors(path: &[u8]) -> bool {
    matches!(path.strip_prefix(b"/proc/"), Some(rest @ [b'0'..=b'9', ..]) if [b"/fd".as_slice(), b"/task"].iter().any(|part| memchr::memmem::find(rest, part).is_some()))
}

impl Worker {
    /// Answers a call if the host has the rights that it needs.
    pub(crate) fn answer_here(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
    ) -> Result<i64, Miss> {
        let (call, at) =
            Call::decode(thread.tid, row, args, &thread.memory()).ok_or_else(Miss::default)?;
        let mut caller = self.supervisor.caller(thread);
        match &call {
            // The close of a pipe would be deferred like a write, and home could not undo it.
            Call::Descriptor(_, Command::Close) if !self.supervisor.writes_behind => {}
            Call::Probe(..) | Call::Descriptor(_, Command::IsTerminal) => {
                caller.epoch = self.supervisor.sample_epoch(thread)
            }
            Call::Write { .. } | Call::Descriptor(_, Command::Close) => {
                caller.epoch = caller
                    .signals
                    .filter(|_| thread.process.is_alone() && !self.supervisor.shares_memory(thread))
            }
            Call::Lookup { path, .. } if names_descriptors(path) => self.supervisor.catch_up_all(),
            _ => {}
        }
        self.epoch = caller.epoch;
        match call {
            Call::Read { bytes, .. } | Call::Write { bytes, .. } if bytes > DATA_MAX => {
                self.answer_in_pieces(thread, &caller, &call, at)
            }
            _ => self.answer(thread, &caller, &call, at).map_err(|ask| Miss {
                call: Some(call),
                ..ask.into()
            }),
        }
    }

    /// Answers a large read or write, for which it is worth asking for a delegation first.
    fn answer_in_pieces(
        &mut self,
        thread: &Thread,
        caller: &Caller,
        call: &Call,
        at: u64,
    ) -> Result<i64, Miss> {
        let (mut done, mut has_asked) = (0, false);
        loop {
            let mut rest = call.clone();
            let most = if matches!(call, Call::Read { .. }) {
                READ_BYTES_MAX
            } else {
                DATA_MAX
            };
            let (Call::Read { fd, offset, bytes } | Call::Write { fd, offset, bytes }) = &mut rest
            else {
                return Err(Miss::default());
            };
            let (fd, left) = (*fd, *bytes - done);
            let has_rivals = |client: &mut Client| client.may_share_offset(caller.table, fd);
            if done == 0
                && matches!(call, Call::Write { .. })
                && self.supervisor.delegations.with(has_rivals)
            {
                // Their writes could land between the pieces.
                return Err(Miss::default());
            }
            (*offset, *bytes) = (offset.map(|offset| offset + done), left.min(most));
            match self.answer(thread, caller, &rest, at + done) {
                Ok(more) if more < 0 && done == 0 => return Ok(more),
                Ok(more) if more < most as i64 || more as u64 == left => {
                    return Ok(done as i64 + more.max(0));
                }
                Ok(more) => (done, has_asked) = (done + more as u64, false),
                Err(ask) if ask.file.is_some() && !has_asked => {
                    has_asked = true;
                    let args = [fd as u64, 0, 0, 0, 0, 0];
                    self.at_home(thread, (&RENEW, &args), (ask, None), |worker| {
                        worker.call_with_ask(thread, &NOTHING, &[0; 6], &thread.memory())
                    });
                }
                Err(_) => {
                    return Err(Miss {
                        done,
                        ..Miss::default()
                    });
                }
            }
        }
    }

    /// Answers `call`, whose buffer is at `at`. The guest's memory is used without the client's lock: a page may have to
    /// come from home first.
    fn answer(
        &mut self,
        thread: &Thread,
        caller: &Caller,
        call: &Call,
        at: u64,
    ) -> Result<i64, Ask> {
        let (delegations, memory) = (&self.supervisor.delegations, thread.memory());
        let (fd, offset, bytes) = match *call {
            Call::Read { fd, offset, bytes } | Call::Write { fd, offset, bytes } => {
                (fd, offset, bytes)
            }
            Call::Descriptor(fd, _) => (fd, None, 0),
            _ => (-1, None, 0),
        };
        loop {
            let applied = delegations.applied();
            let (answer, is_urgent) =
                delegations.with(|client| (client.answer(caller, call), client.is_urgent()));
            if is_urgent {
                delegations.flush();
            }
            match answer? {
                Answer::Value(result) => return Ok(result),
                Answer::Output(result, data) => {
                    return memory
                        .write(at, &data)
                        .map(|()| result)
                        .map_err(|_| Ask::default());
                }
                Answer::Writable => {
                    self.piece.resize(bytes as usize, 0);
                    memory
                        .read(at, &mut self.piece)
                        .map_err(|_| Ask::default())?;
                    return delegations
                        .with(|client| client.write(caller, fd, offset, &self.piece))
                        .map(|()| bytes as i64);
                }
                Answer::Data { pieces, from } => {
                    let (copied, is_whole) = copy(&pieces, &memory, at);
                    if is_whole {
                        return Ok(copied as i64);
                    }
                    // Home knows what becomes of a buffer that cannot be written.
                    if let Some(from) = from {
                        delegations.with(|client| client.set_offset(caller.table, fd, from));
                    }
                    return Err(Ask::default());
                }
                Answer::Missing(missing) => self.bring(thread, caller, fd, missing, applied),
            }
        }
    }

    /// Gets content from the host's own files, or waits for a batch of updates after `applied`, which may have it.
    fn bring(&self, thread: &Thread, caller: &Caller, fd: i32, missing: Missing, applied: u64) {
        let (delegations, Missing { id, range, source }) = (&self.supervisor.delegations, missing);
        let own = source.and_then(|source| self.supervisor.contents.read(&source, range.clone()));
        if let Some(content) = own {
            return delegations.with(|client| client.supply(id, range.start, content));
        }
        let since = Instant::now();
        delegations.with(|client| client.fetch(caller, id, range));
        delegations.flush();
        delegations.await_updates(applied + 1);
        if let Some(link) = lock(&thread.link).as_mut() {
            link.stopwatch
                .record_stall(fd, since.elapsed(), &mut link.sender);
        }
    }

    /// Returns the first so many `bytes` of the delegated file that `fd` reads, unless that is recalled meanwhile.
    pub(crate) fn content(&self, thread: &Thread, fd: i32, bytes: u64) -> Option<Vec<Piece>> {
        let (delegations, caller) = (&self.supervisor.delegations, self.supervisor.caller(thread));
        let offset = Some(0);
        loop {
            let applied = delegations.applied();
            match delegations
                .with(|client| client.answer(&caller, &Call::Read { fd, offset, bytes }))
            {
                Ok(Answer::Data { pieces, .. }) => return Some(pieces),
                Ok(Answer::Missing(missing)) => self.bring(thread, &caller, fd, missing, applied),
                _ => return None,
            }
        }
    }

    /// Has `execute` make a call that is not answered here, which asks for delegations.
    pub(crate) fn at_home(
        &mut self,
        thread: &Thread,
        (row, args): (&Row, &[u64; 6]),
        (mut ask, call): (Ask, Option<&Call>),
        execute: impl FnOnce(&mut Worker) -> Verdict,
    ) -> Verdict {
        let caller = self.supervisor.caller(thread);
        let forwarded = Forwarded {
            effect: row.effect_of(args),
            named: row.affected(args),
            call,
        };
        let ticket = self
            .supervisor
            .delegations
            .with(|client| client.begin(&caller, forwarded, &mut ask));
        self.ask = (ask != Ask::default()).then_some(ask);
        let verdict = execute(self);
        let result = verdict.result();
        let mut ends = [0i32; 2];
        let has_pipe = matches!(
            (row.nr.into(), result),
            (libc::SYS_pipe | libc::SYS_pipe2, Some(0))
        ) && thread.process.is_alone()
            && thread.memory().read(args[0], ends.as_mut_bytes()).is_ok();
        let caller = Caller {
            epoch: self.epoch.take(),
            ..self.supervisor.caller(thread)
        };
        let reply = self.reply.take();
        self.supervisor.delegations.with(|client| {
            if has_pipe {
                client.made_pipe(caller.table, ticket, ends);
            }
            client.end(&caller, ticket, result, reply);
        });
        self.ask = None;
        verdict
    }

    /// Waits until home has made the thread's deferred writes to a pipe or a terminal, and ends the rights that a reply would.
    pub(crate) fn end_transient(&self, thread: &Thread) {
        let (delegations, table) = (&self.supervisor.delegations, thread.process.table);
        match self.supervisor.stream(thread) {
            // The thread's next call reports a lost connection.
            Some((_, true)) => drop(lock(&thread.link).as_mut().map(|link| link.barrier())),
            _ => delegations.with(|client| client.end_transient(table)),
        }
    }
}

/// Copies `pieces` to address `at`. Returns how many bytes, and whether those were all.
fn copy(pieces: &[Piece], memory: &dyn GuestMemory, at: u64) -> (u64, bool) {
    let mut copied = 0;
    let is_whole = pieces.iter().all(|piece| {
        let is_written = memory.write(at + copied, piece).is_ok();
        copied += piece.len() as u64;
        is_written
    });
    (copied, is_whole)
}
