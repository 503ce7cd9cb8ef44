//! One system call at home: marshalled, sent on the thread's lane, and its results written to the
//! guest's memory.

use std::sync::Arc;
use std::time::Instant;

use protocol::messages::control::{BELOW_LOW_WATER, OPENED_PIPE};
use protocol::{Kind, LaneError};
use reasons::{HomeCall, Reason};
use sys::errno::{ERESTARTNOINTR, RESTARTS};
use sys::thread::lock;
use syscalls::errno::Errno;
use syscalls::marshal::{MarshalError, Marshalled};
use syscalls::memory::GuestMemory;
use syscalls::row::Row;
use vfs::messages::{Ask, Granted};

use crate::forwarding::client::GONE;
use crate::guest::{TemporaryMask, Thread};
use crate::signals;
use crate::supervisor::Supervisor;
use crate::tracer::inbox::Decision;

const EINTR: i64 = -(libc::EINTR as i64);

/// Result of a call that is to be repeated for the rest of its time. No call of the kernel's has
/// it.
pub(crate) const REPEAT: i64 = i64::MIN + 8;

/// A system call of a guest that waits for its [`Verdict`].
#[derive(Clone, Copy)]
pub(crate) struct Syscall<'a> {
    pub(crate) thread: &'a Arc<Thread>,
    pub(crate) row: &'static Row,
    pub(crate) args: &'a [u64; 6],
}

/// Answer to a notification.
pub(crate) enum Verdict {
    /// Return this result.
    Answer(i64),
    /// Let the kernel here execute the call.
    Native,
    /// Nothing: the caller is gone, or will be.
    Gone,
}

impl Verdict {
    /// The call fails with this errno.
    pub(crate) fn error(errno: i32) -> Verdict {
        Verdict::Answer(-i64::from(errno))
    }

    /// The result, if the call is answered.
    pub(crate) fn result(&self) -> Option<i64> {
        match self {
            Verdict::Answer(result) => Some(*result),
            Verdict::Native | Verdict::Gone => None,
        }
    }
}

/// Makes calls at home for guests, one at a time. Its buffers are reused from call to call.
pub(crate) struct Worker {
    pub(crate) supervisor: Arc<Supervisor>,
    pub(crate) call: Marshalled,
    /// When the current call was notified, if calls are timed.
    pub(crate) started: Option<Instant>,
    /// The delegations that are to come with the reply to the guest's call.
    pub(crate) ask: Option<Ask>,
    /// Those that have come, and whether no request has followed.
    pub(crate) reply: Option<(Ask, Granted, bool)>,
    /// [`Caller::epoch`](vfs::client::Caller::epoch) at the start of the call.
    pub(crate) epoch: Option<u64>,
    /// The current call has returned EINTR at home, as epoll_wait does at any stop of the deputy.
    pub(crate) has_waited: bool,
    /// A stop of the deputy has ended the current read below its low-water mark.
    pub(crate) is_below_low_water: bool,
    /// Data on their way into the log, or into the shortcut of a pipe.
    pub(crate) piece: Vec<u8>,
}

impl Worker {
    pub(crate) fn new(supervisor: Arc<Supervisor>) -> Worker {
        Worker {
            supervisor,
            call: Marshalled::new(),
            started: None,
            ask: None,
            reply: None,
            epoch: None,
            has_waited: false,
            is_below_low_water: false,
            piece: Vec::new(),
        }
    }

    /// Makes an internal call, which the guest does not see. It does not wait for anything, and no
    /// signal interrupts it: the guest would never repeat it.
    pub(crate) fn internal_call(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
        memory: &dyn GuestMemory,
    ) -> Verdict {
        let ask = self.ask.take();
        let verdict = self.call_with_ask(thread, row, args, memory);
        self.ask = ask;
        verdict
    }

    /// As [`internal_call`](Self::internal_call), and asks for the delegations of the guest's call.
    pub(crate) fn call_with_ask(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
        memory: &dyn GuestMemory,
    ) -> Verdict {
        match self.marshal(thread, row, args, memory) {
            Ok(()) => self.round_trip(thread, Kind::Call, memory, None, false),
            Err(verdict) => verdict,
        }
    }

    /// Copies a call's arguments out of `memory`.
    ///
    /// # Errors
    /// The verdict on a call that cannot be sent.
    pub(crate) fn marshal(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
        memory: &dyn GuestMemory,
    ) -> Result<(), Verdict> {
        self.call
            .marshal(row, args, memory)
            .map_err(|error| match error {
                MarshalError::Errno(Errno(errno)) => Verdict::error(errno),
                MarshalError::GoHome(reason) => self.migrate_home(thread, with_gap(row, reason)),
            })
    }

    /// Sends the marshalled call, waits, and writes its results to `memory`. `temporary` is the
    /// signal mask in force while it waits.
    pub(crate) fn round_trip(
        &mut self,
        thread: &Thread,
        kind: Kind,
        memory: &dyn GuestMemory,
        temporary: Option<TemporaryMask>,
        interruptible: bool,
    ) -> Verdict {
        let mut link = lock(&thread.link);
        let Some(link) = link.as_mut() else {
            return Verdict::Gone;
        };
        self.call.set_internal(!interruptible);
        let told = self.supervisor.tell_changes();
        if let Err(error) = link.put_after_changes(told) {
            return self.lost(thread, &error);
        }
        loop {
            if interruptible {
                thread.begin(link.next_request());
                // Check after publishing the request: the tracer sets the flag before it looks for
                // requests to interrupt.
                if thread.process.is_leaving() {
                    thread.end();
                    return Verdict::Answer(ERESTARTNOINTR);
                }
            }
            if let Some((.., is_last)) = &mut self.reply {
                *is_last = false;
            }
            let ask = self.ask.take();
            let asked = ask.as_ref().map_or(Ok(()), |ask| link.ask(ask));
            if let Err(error) = asked.and_then(|()| link.send_call(kind, &self.call)) {
                return self.lost(thread, &error);
            }
            if interruptible && signals::poll_arrivals(thread, temporary) {
                signals::interrupt_if_due(&self.supervisor.home, thread);
            }
            let received = link.await_answer();
            thread.end();
            if let Some((ask, granted)) = ask.zip(link.granted.take()) {
                self.reply = Some((ask, granted, true));
            }
            let answer = match received.and_then(|()| link.answer()) {
                Ok(answer) => answer,
                Err(error) => return self.lost(thread, &error),
            };
            thread.process.apply_signal_number(answer.signals);
            self.is_below_low_water |= answer.signals & BELOW_LOW_WATER != 0;
            if answer.signals & OPENED_PIPE != 0 {
                self.supervisor.shortcuts.end();
            }
            self.supervisor.objects.confirm_changes(told);
            if answer.result == GONE {
                return Verdict::Gone;
            }
            // The deputy was stopped for something that the guest does not see: natively the call
            // would have continued.
            let restarts = RESTARTS.contains(&answer.result);
            if restarts && !interruptible {
                // Its caller would take the code for an answer, also in a process that leaves.
                continue;
            }
            let is_due = || match temporary {
                None => signals::is_sent_and_due(thread),
                // Such a call stops its thread in any case.
                Some(_) => signals::is_due(thread, temporary),
            };
            if (answer.result == EINTR || restarts) && !is_due() {
                self.has_waited |= answer.result == EINTR;
                if thread.process.is_leaving() {
                    // The kernel's own code says whether a signal ends the call where it is
                    // repeated.
                    let is_known = restarts && !lock(&thread.state).minds_terminal;
                    let code = if is_known {
                        answer.result
                    } else {
                        ERESTARTNOINTR
                    };
                    return Verdict::Answer(code);
                }
                if interruptible {
                    return Verdict::Answer(REPEAT);
                }
                continue;
            }
            protocol::fault_injection::crash_point("result");
            return match self.call.scatter(answer.result, answer.data, memory) {
                Ok(result) => Verdict::Answer(result),
                Err(malformed) => self.lost(thread, &LaneError::Refused(malformed.0)),
            };
        }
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
        match self.supervisor.migrate_home(&thread.process, call.clone()) {
            Decision::Leaves => Verdict::Answer(ERESTARTNOINTR),
            Decision::Remains(why) => {
                self.supervisor.say_remains(&thread.process, &call, &why);
                Verdict::error(libc::ENOSYS)
            }
        }
    }
}

/// Name of a call with the reason why it works only at home, `gap` of its row or command.
pub(crate) fn with_gap(row: &Row, gap: &str) -> HomeCall {
    let why = gap.trim_start_matches("brings the process home: ");
    HomeCall::described(row.name, format!("{} ({why})", row.name))
}
