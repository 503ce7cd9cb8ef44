//! Sends a call home, again or in pieces, until its [`Continuation`] says that it is over.

use image::interrupted_calls::{self, Unfinished, receive_all};
use syscalls::memory::GuestMemory;
use syscalls::row::Row;
use syscalls::{Pieces, pieces};

use super::continuation::{Continuation, Facts, Reply, Step, Transfer};
use super::socket_timeout::{self, Limited};
use super::terminal_signals;
use super::worker::{Request, Worker};
use crate::call::Verdict;
use crate::guest::Thread;
use crate::signalling;

impl Worker {
    /// Forwards a call as the table describes it.
    pub(crate) fn forward(&mut self, thread: &Thread, row: &Row, args: &[u64; 6]) -> Verdict {
        self.keep_whole(thread, (row, args), |worker| {
            let memory = thread.memory();
            let continuation = Continuation::new(row.nr, transfer_of(thread, row, args));
            Sending::new(worker, thread, Request::new(row, args, &memory))
                .run(continuation, Step::Send)
        })
    }

    /// Forwards a call that is not continued if it comes back short.
    pub(crate) fn forward_once(&mut self, thread: &Thread, request: Request<'_>) -> Verdict {
        let continuation = Continuation::new(request.row.nr, Transfer::None);
        Sending::new(self, thread, request).run(continuation, Step::Send)
    }

    /// Forwards the rest of a call of which `done` bytes are complete.
    pub(crate) fn forward_rest(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
        done: u64,
    ) -> Verdict {
        let memory = thread.memory();
        let mut continuation = Continuation::new(row.nr, transfer_of(thread, row, args));
        let mut sending = Sending::new(self, thread, Request::new(row, args, &memory));
        let first = continuation.begin_rest(done, &mut sending);
        sending.run(continuation, first)
    }

    /// Makes an internal call, which the guest does not see. It must not wait for anything.
    pub(crate) fn internal_call(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
        memory: &dyn GuestMemory,
    ) -> Verdict {
        self.without_ask(|worker| worker.internal_call_with_ask(thread, row, args, memory))
    }

    /// As [`internal_call`](Self::internal_call), and the reply brings the delegations that were [asked](Self::ask) for.
    pub(crate) fn internal_call_with_ask(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
        memory: &dyn GuestMemory,
    ) -> Verdict {
        let sending = Sending::new(self, thread, Request::new(row, args, memory));
        sending.run(Continuation::internal(row.nr), Step::Send)
    }
}

/// Whether a call waits for all of its bytes.
pub(super) fn receives_all(thread: &Thread, nr: u32, args: &[u64; 6]) -> bool {
    let read = interrupted_calls::memory_of(thread.outer.raw());
    receive_all::wanted(nr, args, &read).is_some()
}

fn transfer_of(thread: &Thread, row: &Row, args: &[u64; 6]) -> Transfer {
    let is_at_offset = matches!(i64::from(row.nr), libc::SYS_pwrite64 | libc::SYS_pwritev);
    match pieces(row.nr) {
        _ if receives_all(thread, row.nr, args) => Transfer::ReceiveAll,
        Pieces::None => Transfer::None,
        Pieces::Read => Transfer::Read,
        Pieces::Write if is_at_offset => Transfer::WriteAt,
        Pieces::Write => Transfer::Write,
    }
}

/// One call on its way, and what has been changed at home for it.
struct Sending<'a> {
    worker: &'a mut Worker,
    thread: &'a Thread,
    request: Request<'a>,
    began_ns: u64,
    /// When the call's wait ends, once that was needed. The inner `None`: never.
    deadline: Option<Option<Unfinished>>,
    /// The socket whose timeout is set to the rest of that wait.
    limited: Option<Limited>,
    /// The deputy's thread blocks the signals of terminals.
    blocks_terminal: bool,
}

impl<'a> Sending<'a> {
    fn new(worker: &'a mut Worker, thread: &'a Thread, request: Request<'a>) -> Sending<'a> {
        Sending {
            worker,
            thread,
            request,
            began_ns: interrupted_calls::now_ns(),
            deadline: None,
            limited: None,
            blocks_terminal: false,
        }
    }

    fn run(mut self, mut continuation: Continuation, mut step: Step) -> Verdict {
        let verdict = loop {
            let is_marshalled = match step {
                Step::Return(result) => break Verdict::Answer(result),
                Step::Send => match self.worker.marshal(self.thread, &self.request) {
                    Ok(()) => true,
                    Err(verdict) => break verdict,
                },
                Step::Repeat => self.marshal_repeated(),
                Step::SendRest(done) => self.marshal_rest(continuation.transfer(), done),
            };
            let is_interruptible = continuation.is_interruptible();
            let reply = match is_marshalled {
                true => self
                    .worker
                    .round_trip(self.thread, &self.request, is_interruptible),
                // Another thread has unmapped the memory meanwhile.
                false => Some(Reply::Returned(-i64::from(libc::EFAULT))),
            };
            let Some(reply) = reply else {
                return Verdict::Gone;
            };
            step = continuation.next(reply, &mut self);
        };
        if let Some(limited) = &self.limited {
            socket_timeout::restore(self.worker, self.thread, limited);
        }
        if self.blocks_terminal {
            terminal_signals::mask(self.worker, self.thread, libc::SIG_UNBLOCK);
        }
        verdict
    }

    /// Marshals the call again, with the rest of its time.
    fn marshal_repeated(&mut self) -> bool {
        if !self.blocks_terminal && self.thread.call.minds_terminal() {
            self.blocks_terminal = true;
            terminal_signals::mask(self.worker, self.thread, libc::SIG_BLOCK);
        }
        let Request {
            row, args, memory, ..
        } = self.request;
        let outer = self.thread.outer.raw();
        let shortened = self.limit_socket().and_then(|wait| {
            let stack = interrupted_calls::stack_pointer(outer).unwrap_or(0);
            let (now_ns, read) = (
                interrupted_calls::now_ns(),
                interrupted_calls::memory_of(outer),
            );
            interrupted_calls::shorten(&wait, args, stack, now_ns, &read)
        });
        let rest = shortened.filter(|rest| rest.put(outer));
        let args = rest.map_or(*args, |rest| rest.args);
        self.worker.marshalled().marshal(row, &args, memory).is_ok()
    }

    /// Marshals what follows `done` bytes.
    fn marshal_rest(&mut self, transfer: Transfer, done: u64) -> bool {
        if transfer == Transfer::ReceiveAll {
            self.limit_socket();
        }
        // The last piece may have ended before its interruption.
        self.thread.call.check_signals_again();
        let Request {
            row, args, memory, ..
        } = self.request;
        let marshalled = self.worker.marshalled();
        marshalled.marshal_rest(row, args, memory, done).is_ok()
    }

    /// Returns the call's wait, if that has an end. If it is the timeout of a socket, sets that to the time that is left.
    fn limit_socket(&mut self) -> Option<Unfinished> {
        let (thread, nr, args) = (self.thread, self.request.row.nr, self.request.args);
        let wait = (*self.deadline.get_or_insert_with(|| {
            interrupted_calls::of_call(thread.outer.raw(), nr, args, self.began_ns)
                .or_else(|| socket_timeout::wait(self.worker, thread, nr, args, self.began_ns))
        }))?;
        let limited = socket_timeout::limit_to_rest(self.worker, thread, args, &wait);
        // The first one has the program's own timeout.
        self.limited = self.limited.take().or(limited);
        Some(wait)
    }
}

impl Facts for Sending<'_> {
    fn is_leaving(&mut self) -> bool {
        self.thread.process.is_leaving()
    }

    fn has_signal(&mut self) -> bool {
        signalling::is_due(self.thread, None)
    }

    fn minds_terminal(&mut self) -> bool {
        self.thread.call.minds_terminal()
    }

    fn is_short(&mut self, done: u64) -> bool {
        let read = interrupted_calls::memory_of(self.thread.outer.raw());
        let Request { row, args, .. } = self.request;
        interrupted_calls::of_transfer(row.nr, args, done as i64, &read).is_some()
    }

    fn has_position(&mut self) -> bool {
        self.worker.has_position(self.thread, self.request.args[0])
    }

    fn can_receive_more(&mut self) -> bool {
        let Request { row, args, .. } = self.request;
        self.worker.can_receive_more(self.thread, row.nr, args)
    }
}
