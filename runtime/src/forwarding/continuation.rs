//! How a forwarded call continues that has come back unfinished. Pure.
//!
//! A stop of the deputy interrupts a call although the guest has no signal, a long transfer needs several pieces, and a move
//! cuts a call in two. The program must see one call all the same.
//!
//! ```text
//!            interrupted unseen                  some bytes, and more are due
//!   Fresh ──────────────────────► Waiting ─────────────────────────────────────► Partial(done) ◄─┐
//!     │                             │ ▲ └─ repeated for the rest of its time       │     └───────┘
//!     ▼                             ▼                                              ▼
//!   its result                    its result                     `done`, whatever ends the rest
//! ```

use image::interrupted_calls::{self, Shortened};
use sys::errno::{ERESTARTNOHAND, ERESTARTNOINTR, RESTARTS};
use syscalls::interruption::{Interruption, Partial};

/// How a call may continue after it has transferred some bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transfer {
    /// Not at all.
    None,
    /// Where the kernel would not have returned early: in a file with a position.
    Read,
    /// Until all is written.
    Write,
    /// Likewise, at an offset in a file.
    WriteAt,
    /// Until all has been received: MSG_WAITALL.
    ReceiveAll,
}

/// How far a call has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// Nothing has happened yet.
    Fresh,
    /// The call has waited for a part of its time.
    Waiting,
    /// So many bytes are transferred.
    Partial(u64),
    /// So many bytes are read, which is less than the low-water mark of the descriptor.
    BelowLowWater(u64),
}

/// What has become of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reply {
    /// The guest may see this result.
    Returned(i64),
    /// As many bytes were transferred as fit into a request, and the call has more.
    Full(u64),
    /// Something that the guest does not see has interrupted the call, with EINTR or a restart code.
    Interrupted(i64),
    /// The request was not sent, because the process is leaving.
    Withheld,
}

/// What to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Send the call as it was made.
    Send,
    /// Send it again, for the rest of its time.
    Repeat,
    /// Send what follows so many bytes.
    SendRest(u64),
    /// The call is over.
    Return(i64),
}

/// What a step may depend on. Some facts cost a round trip, so each is asked only when it matters.
pub(super) trait Facts {
    /// The threads of the process have been told to stop for a move.
    fn is_leaving(&mut self) -> bool;
    /// A signal is pending that the thread does not block.
    fn has_signal(&mut self) -> bool;
    /// A terminal has interrupted the call with a signal that the thread blocks.
    fn minds_terminal(&mut self) -> bool;
    /// The call is for more than `done` bytes.
    fn is_short(&mut self, done: u64) -> bool;
    /// Its descriptor is a file with a position. Calls on those never wait, and no signal interrupts them.
    fn has_position(&mut self) -> bool;
    /// Its socket is a stream that has not failed.
    fn can_receive_more(&mut self) -> bool;
}

/// The state of one call.
#[derive(Debug)]
pub(super) struct Continuation {
    nr: u32,
    transfer: Transfer,
    progress: Progress,
    is_interruptible: bool,
    /// Home has returned EINTR, as epoll_wait does at any stop of the deputy.
    has_waited: bool,
}

impl Continuation {
    /// Call `nr` of a guest.
    pub(super) fn new(nr: u32, transfer: Transfer) -> Continuation {
        Continuation {
            nr,
            transfer,
            progress: Progress::Fresh,
            is_interruptible: true,
            has_waited: false,
        }
    }

    /// An internal call. No signal interrupts it, since the guest would never repeat it.
    pub(super) fn internal(nr: u32) -> Continuation {
        Continuation {
            is_interruptible: false,
            ..Continuation::new(nr, Transfer::None)
        }
    }

    /// A call that had made this `progress` when its thread last stopped, mostly on another node.
    pub(super) fn resumed(nr: u32, progress: Progress) -> Continuation {
        Continuation {
            progress,
            ..Continuation::new(nr, Transfer::None)
        }
    }

    /// Whether a signal or a move may interrupt the next request.
    pub(super) fn is_interruptible(&self) -> bool {
        self.is_interruptible
    }

    pub(super) fn transfer(&self) -> Transfer {
        self.transfer
    }

    /// Takes the `reply` to the last request.
    pub(super) fn next(&mut self, reply: Reply, facts: &mut impl Facts) -> Step {
        match reply {
            Reply::Full(bytes) => self.after_bytes(bytes, true, facts),
            Reply::Returned(bytes @ 1..) => self.after_bytes(bytes as u64, false, facts),
            Reply::Returned(result) => self.after_end(result, facts),
            Reply::Interrupted(code) => self.after_interruption(code, facts),
            Reply::Withheld => self.after_end(ERESTARTNOINTR, facts),
        }
    }

    /// Begins the rest of a call whose first `done` bytes are transferred.
    pub(super) fn begin_rest(&mut self, done: u64, facts: &mut impl Facts) -> Step {
        self.progress = Progress::Partial(done);
        let can_continue = match self.transfer {
            Transfer::None => false,
            Transfer::Read => facts.has_position(),
            Transfer::Write | Transfer::WriteAt => true,
            Transfer::ReceiveAll => facts.can_receive_more(),
        };
        self.is_interruptible = matches!(self.transfer, Transfer::Write | Transfer::ReceiveAll);
        match can_continue {
            true => Step::SendRest(done),
            false => Step::Return(done as i64),
        }
    }

    fn after_bytes(&mut self, bytes: u64, is_full: bool, facts: &mut impl Facts) -> Step {
        let (is_first, done) = (self.done() == 0, self.done() + bytes);
        let mut was_cut_short =
            || facts.is_short(done) && !facts.is_leaving() && !facts.has_signal();
        let goes_on = match self.transfer {
            Transfer::None => false,
            Transfer::Read => is_full,
            // A short write to a file has met the end of the disk or a limit, which the next write must find.
            Transfer::Write | Transfer::WriteAt => {
                is_full || was_cut_short() && !facts.has_position()
            }
            Transfer::ReceiveAll if is_first => was_cut_short(),
            Transfer::ReceiveAll => is_full || was_cut_short() && facts.can_receive_more(),
        };
        self.progress = Progress::Partial(done);
        match goes_on {
            true if is_first => self.begin_rest(done, facts),
            true => Step::SendRest(done),
            false => Step::Return(done as i64),
        }
    }

    fn after_interruption(&mut self, code: i64, facts: &mut impl Facts) -> Step {
        let is_restart = RESTARTS.contains(&code);
        self.has_waited |= self.is_interruptible && !is_restart;
        // The caller of an internal call would take a restart code for an answer, also in a process that leaves.
        if is_restart && !self.is_interruptible || !facts.is_leaving() {
            return self.again();
        }
        // The kernel's own code says whether a signal ends the call where it is repeated.
        match is_restart && !facts.minds_terminal() {
            true => self.after_end(code, facts),
            false => self.after_end(ERESTARTNOINTR, facts),
        }
    }

    fn again(&mut self) -> Step {
        match self.done() {
            0 if self.is_interruptible => {
                self.progress = Progress::Waiting;
                Step::Repeat
            }
            0 => Step::Send,
            done => Step::SendRest(done),
        }
    }

    /// The last request has transferred nothing, and has this `result`.
    fn after_end(&mut self, result: i64, facts: &mut impl Facts) -> Step {
        let is_cut = self.done() > 0 && self.is_interruptible && RESTARTS.contains(&result);
        if is_cut && facts.has_position() {
            self.is_interruptible = false;
            return Step::SendRest(self.done());
        }
        Step::Return(self.whole(result))
    }

    fn done(&self) -> u64 {
        match self.progress {
            Progress::Fresh | Progress::Waiting => 0,
            Progress::Partial(done) | Progress::BelowLowWater(done) => done,
        }
    }

    /// Returns the result of the whole call, whose rest has this `result`.
    pub(super) fn whole(&self, result: i64) -> i64 {
        match self.progress {
            // The call has begun, so a handler that runs before it is repeated ends it.
            Progress::Waiting | Progress::Fresh if self.has_waited && result == ERESTARTNOINTR => {
                ERESTARTNOHAND
            }
            Progress::Waiting => interrupted_calls::after_wait(self.nr, result),
            _ => Shortened::whole(self.done(), result),
        }
    }

    /// Whether a read with this `result` is made again: up to its low-water mark, or to the end of what a device generates.
    /// The registers of a thread on a host do not show either. `is_cut_at_home`: a stop of the deputy has ended it below that mark.
    pub(super) fn reads_on(&self, result: i64, is_cut_at_home: bool) -> bool {
        match RESTARTS.contains(&result) {
            true => match self.progress {
                Progress::Partial(_) => matches!(
                    Interruption::of(self.nr).partial,
                    Some(Partial::DeviceBuffer | Partial::DeviceVectors)
                ),
                progress => matches!(progress, Progress::BelowLowWater(_)),
            },
            false => result > 0 && is_cut_at_home,
        }
    }
}

#[cfg(test)]
mod tests;
