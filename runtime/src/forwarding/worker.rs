//! One round trip: a call is marshalled, sent on its thread's lane, and its results are written to the guest's memory.

use std::sync::Arc;
use std::time::Instant;

use protocol::messages::calls::{GONE, ResultFlags};
use protocol::{Kind, LaneError};
use reasons::{HomeCall, Reason};
use sys::errno::{ERESTARTNOINTR, RESTARTS};
use sys::thread::lock;
use syscalls::errno::Errno;
use syscalls::marshal::{MarshalError, Marshalled};
use syscalls::memory::GuestMemory;
use syscalls::row::Row;
use syscalls::wire::CALL_BYTES_MAX;
use vfs::messages::{Ask, Granted};

use super::continuation::Reply;
use crate::call::Verdict;
use crate::guest::{TemporaryMask, Thread};
use crate::inbox::Decision;
use crate::lanes::client::CallLane;
use crate::signalling;
use crate::supervisor::Supervisor;

const EINTR: i64 = -(libc::EINTR as i64);

/// A call for home.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) kind: Kind,
    pub(crate) row: &'a Row,
    pub(crate) args: &'a [u64; 6],
    /// What its pointers refer to.
    pub(crate) memory: &'a dyn GuestMemory,
    /// The signal mask in force while it waits, if that is not the thread's own.
    pub(crate) mask: Option<TemporaryMask>,
}

impl<'a> Request<'a> {
    pub(crate) fn new(row: &'a Row, args: &'a [u64; 6], memory: &'a dyn GuestMemory) -> Self {
        Request {
            kind: Kind::Call,
            row,
            args,
            memory,
            mask: None,
        }
    }
}

/// A thread of the runtime that serves calls, one at a time. Its buffers are reused from call to call.
pub(crate) struct Worker {
    pub(crate) supervisor: Arc<Supervisor>,
    /// When the current call was notified, if calls are timed.
    pub(crate) started: Option<Instant>,
    /// Data on their way into the log.
    pub(crate) piece: Vec<u8>,
    marshalled: Marshalled,
    /// The delegations that are to come with the reply to the guest's call.
    ask: Option<Ask>,
    /// Those that have come, and whether no request has followed.
    granted: Option<(Ask, Granted, bool)>,
    /// A stop of the deputy has ended the current read below its low-water mark.
    is_below_low_water: bool,
}

impl Worker {
    pub(crate) fn new(supervisor: Arc<Supervisor>) -> Worker {
        Worker {
            supervisor,
            started: None,
            piece: Vec::new(),
            marshalled: Marshalled::new(),
            ask: None,
            granted: None,
            is_below_low_water: false,
        }
    }

    /// Has the next call of the guest ask for delegations.
    pub(crate) fn ask(&mut self, ask: Ask) {
        self.ask = (ask != Ask::default()).then_some(ask);
    }

    /// Returns what was [asked](Self::ask), what home has granted, and whether no request has followed that reply.
    pub(crate) fn take_granted(&mut self) -> Option<(Ask, Granted, bool)> {
        self.ask = None;
        self.granted.take()
    }

    /// Makes calls that leave the question for delegations to a later one.
    pub(super) fn without_ask<T>(&mut self, calls: impl FnOnce(&mut Worker) -> T) -> T {
        let ask = self.ask.take();
        let result = calls(self);
        self.ask = ask;
        result
    }

    pub(super) fn take_is_below_low_water(&mut self) -> bool {
        std::mem::take(&mut self.is_below_low_water)
    }

    /// The call that is sent next.
    pub(super) fn marshalled(&mut self) -> &mut Marshalled {
        &mut self.marshalled
    }

    /// An argument of the last request. Counts are lowered to what fits into one.
    pub(crate) fn sent_argument(&self, index: usize) -> u64 {
        self.marshalled.argument(index)
    }

    /// Copies the arguments of a call out of its memory.
    ///
    /// # Errors
    /// The verdict on a call that cannot be sent.
    pub(super) fn marshal(&mut self, thread: &Thread, call: &Request<'_>) -> Result<(), Verdict> {
        let marshalled = self.marshalled.marshal(call.row, call.args, call.memory);
        marshalled.map_err(|error| match error {
            MarshalError::Errno(Errno(errno)) => Verdict::error(errno),
            MarshalError::GoHome(reason) => self.migrate_home(thread, with_gap(call.row, reason)),
        })
    }

    /// Sends the marshalled call, waits, and writes its results to its memory. `None`: the thread is gone, or will be.
    pub(super) fn round_trip(
        &mut self,
        thread: &Thread,
        request: &Request<'_>,
        is_interruptible: bool,
    ) -> Option<Reply> {
        let mut link = lock(&thread.link);
        let reply = self.exchange(thread, link.as_mut()?, request, is_interruptible);
        thread.call.set_request(None);
        reply.unwrap_or_else(|error| {
            self.lost(thread, &error);
            None
        })
    }

    fn exchange(
        &mut self,
        thread: &Thread,
        link: &mut CallLane,
        request: &Request<'_>,
        is_interruptible: bool,
    ) -> Result<Option<Reply>, LaneError> {
        self.marshalled.set_internal(!is_interruptible);
        let (supervisor, process) = (&self.supervisor, &thread.process);
        let told = supervisor.shared_memory.tell_changes();
        link.put_after_changes(told)?;
        if is_interruptible {
            thread.call.set_request(Some(link.next_request()));
            // Check after publishing the request: the tracer sets the phase before it looks for requests to interrupt.
            if process.is_leaving() {
                return Ok(Some(Reply::Withheld));
            }
        }
        if let Some((.., is_last)) = &mut self.granted {
            *is_last = false;
        }
        let ask = self.ask.take();
        if let Some(ask) = &ask {
            link.ask(ask)?;
        }
        link.send_call(request.kind, &self.marshalled)?;
        if is_interruptible && signalling::poll_arrivals(thread, request.mask) {
            signalling::interrupt_if_due(&supervisor.home, thread);
        }

        link.await_answer()?;
        thread.call.set_request(None);
        if let Some((ask, granted)) = ask.zip(link.take_granted()) {
            self.granted = Some((ask, granted, true));
        }
        let answer = link.answer()?;
        process.follow_answer(answer.last_signal, answer.flags);
        self.is_below_low_water |= answer.flags.contains(ResultFlags::BELOW_LOW_WATER);
        supervisor.shared_memory.objects.confirm_changes(told);
        if answer.result == GONE {
            return Ok(None);
        }
        if is_unseen(answer.result, thread, request, is_interruptible) {
            return Ok(Some(Reply::Interrupted(answer.result)));
        }

        protocol::fault_injection::crash_point("result");
        let scattered = self
            .marshalled
            .scatter(answer.result, answer.data, request.memory);
        let result = scattered.map_err(|malformed| LaneError::Refused(malformed.0))?;
        Ok(Some(
            match self.marshalled.was_cut() && result >= CALL_BYTES_MAX as i64 {
                true => Reply::Full(result as u64),
                false => Reply::Returned(result),
            },
        ))
    }

    /// Ends the process, because the thread's lane is lost: home ends the deputy with a message,
    /// and then the body. If home itself is lost, that ends all.
    pub(crate) fn lost(&self, thread: &Thread, error: &LaneError) -> Verdict {
        self.supervisor.home.tell_cannot(
            thread.process.body,
            Reason::Failed(format!("the connection of thread {}: {error}", thread.tid)),
        );
        Verdict::Gone
    }

    /// Migrates the process home, where it repeats a call that works only there.
    pub(crate) fn migrate_home(&self, thread: &Thread, call: HomeCall) -> Verdict {
        let (supervisor, process) = (&self.supervisor, &thread.process);
        match supervisor.inbox.migrate_home(process, call.clone()) {
            Decision::Leaves => Verdict::Answer(ERESTARTNOINTR),
            Decision::Remains(why) => {
                process.reports.say_remains(&supervisor.home, &call, &why);
                Verdict::error(libc::ENOSYS)
            }
        }
    }
}

/// Whether `result` tells of an interruption that natively would not have happened, or must not end this call.
fn is_unseen(result: i64, thread: &Thread, request: &Request<'_>, is_interruptible: bool) -> bool {
    let is_restart = RESTARTS.contains(&result);
    let has_signal = || match request.mask {
        None => signalling::is_sent_and_due(thread),
        // Such a call stops its thread in any case.
        Some(_) => signalling::is_due(thread, request.mask),
    };
    is_restart && !is_interruptible || (is_restart || result == EINTR) && !has_signal()
}

/// Name of a call with the reason why it works only at home, `gap` of its row or command.
pub(crate) fn with_gap(row: &Row, gap: &str) -> HomeCall {
    let why = gap.trim_start_matches("brings the process home: ");
    HomeCall::described(row.name, format!("{} ({why})", row.name))
}
