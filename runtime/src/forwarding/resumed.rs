//! Calls that a move interrupts. The thread leaves with an [`Unfinished`] in its image, and makes the same call again where it arrives.
//!
//! | the call had | on the node that it leaves | where it arrives |
//! |---|---|---|
//! | only waited | [`Resumed::end`] keeps its deadline, and the thread gets a restart code | its timeout, or its socket's, is set to the time that is left |
//! | transferred some bytes | the thread gets the short count. The tracer finds that in its registers, and puts it back before the call (`tracer/to_home/stop_threads.rs`) | its arguments are advanced, and the count is added to the result. The timeout of its socket begins anew |
//!
//! [`Resumed::begin`] does the last column, before the call is routed: so handlers see only the rest.

use image::interrupted_calls::begun::BegunCall;
use image::interrupted_calls::{self, Rest, Unfinished, copies, low_water};
use sys::errno::{ERESTARTNOINTR, RESTARTS};
use sys::seccomp::Notification;

use super::continuation::{Continuation, Progress};
use super::forward::receives_all;
use super::partial_message::complete_last;
use super::socket_timeout::{self, Limited};
use super::worker::Worker;
use crate::call::Verdict;
use crate::guest::Thread;

/// A notified call, with what it has done before and what must be known if it is interrupted.
pub(crate) struct Resumed {
    /// The call, shortened to its rest.
    notified: Notification,
    /// `false`: the rest of a transfer cannot be made.
    has_rest: bool,
    continuation: Continuation,
    /// How the call had begun before a move.
    begun: Option<BegunCall>,
    /// The thread has arrived within a call with a signal mask of its own.
    has_mask: bool,
    /// The socket whose timeout is the rest of the wait.
    limited: Option<Limited>,
    /// When the call began here, if it may have a timeout.
    since_ns: Option<u64>,
    /// The wait of a call whose timeout may be overwritten while it waits: by the kernel, or with its rest.
    wait: Option<Unfinished>,
}

impl Resumed {
    /// Begins to serve a notified call.
    pub(crate) fn begin(worker: &mut Worker, thread: &Thread, notified: &Notification) -> Resumed {
        let nr = notified.nr as u32;
        let (unfinished, begun) = thread.call.begin(nr);
        let (progress, args) = match &unfinished {
            Some(unfinished) => find_rest(worker, thread, unfinished, &notified.args),
            None => (Progress::Fresh, Some(notified.args)),
        };
        worker.take_is_below_low_water();
        let (has_rest, args) = (args.is_some(), args.unwrap_or(notified.args));
        let limited =
            unfinished.and_then(|wait| socket_timeout::limit_to_rest(worker, thread, &args, &wait));
        let is_limited = notified.is_native() && interrupted_calls::is_limited(nr);
        let since_ns = is_limited.then(interrupted_calls::now_ns);
        let continued = unfinished
            .filter(Unfinished::has_deadline)
            .map(|call| Unfinished { mask: None, ..call });
        let in_place = since_ns
            .filter(|_| interrupted_calls::is_told_in_place(nr))
            .and_then(|since| interrupted_calls::of_call(thread.outer.raw(), nr, &args, since));
        Resumed {
            notified: Notification { args, ..*notified },
            has_rest,
            continuation: Continuation::resumed(nr, progress),
            begun,
            has_mask: unfinished.is_some_and(|call| call.mask.is_some()),
            limited,
            since_ns,
            wait: continued.or(in_place),
        }
    }

    pub(crate) fn notified(&self) -> Notification {
        self.notified
    }

    /// The call that is left to make, if there is one.
    pub(crate) fn rest(&self) -> Option<&Notification> {
        self.has_rest.then_some(&self.notified)
    }

    /// Returns the verdict on the whole call, whose rest has got this `verdict`. If the thread is going to make the call again, its
    /// deadline is kept: a move may have interrupted it, although only home knows that so far.
    pub(crate) fn end(self, worker: &mut Worker, thread: &Thread, verdict: Verdict) -> Verdict {
        if self.has_mask {
            thread.call.set_mask(None);
        }
        let wait = match verdict {
            Verdict::Answer(code) if RESTARTS.contains(&code) => self.find_wait(worker, thread),
            _ => None,
        };
        if let Some(limited) = &self.limited {
            socket_timeout::restore(worker, thread, limited);
        }
        let Verdict::Answer(result) = verdict else {
            return verdict;
        };
        let mut whole = self.continuation.whole(result);
        let is_cut_at_home = worker.take_is_below_low_water();
        // The stop lets a signal come first, which ends the read.
        if self.continuation.reads_on(result, is_cut_at_home)
            && (thread.process.is_leaving() || worker.supervisor.inbox.stop_behind_call(thread))
        {
            let rest = Unfinished::transfer(self.notified.nr as u32, whole as u64);
            thread.call.continue_with(rest);
            whole = ERESTARTNOINTR;
        }
        if RESTARTS.contains(&whole) {
            thread.call.expect_restart(self.begun, wait);
        }
        Verdict::Answer(whole)
    }

    /// Returns the wait of the interrupted call, if that has an end.
    fn find_wait(&self, worker: &mut Worker, thread: &Thread) -> Option<Unfinished> {
        let (nr, args, since) = (self.notified.nr as u32, &self.notified.args, self.since_ns?);
        let own = || interrupted_calls::of_call(thread.outer.raw(), nr, args, since);
        match self.wait.or_else(own) {
            // The timeout of a socket costs a round trip.
            None if thread.process.is_leaving() => {
                socket_timeout::wait(worker, thread, nr, args, since)
            }
            wait => wait,
        }
    }
}

/// Returns how far an `unfinished` call with these `args` has come, and the arguments of its rest if that can be made.
fn find_rest(
    worker: &mut Worker,
    thread: &Thread,
    unfinished: &Unfinished,
    args: &[u64; 6],
) -> (Progress, Option<[u64; 6]>) {
    let (nr, outer) = (unfinished.nr, thread.outer.raw());
    let read = interrupted_calls::memory_of(outer);
    let advance = || {
        let (stack, now_ns) = (
            interrupted_calls::stack_pointer(outer)?,
            interrupted_calls::now_ns(),
        );
        interrupted_calls::shorten(unfinished, args, stack, now_ns, &read)
    };
    let Rest::Written(done) = unfinished.rest else {
        let progress = match unfinished.has_deadline() {
            true => Progress::Waiting,
            false => Progress::Fresh,
        };
        // Without room for a shorter timeout the call waits for its whole time.
        let rest = advance().filter(|rest| rest.put(outer));
        return (progress, Some(rest.map_or(*args, |rest| rest.args)));
    };
    let mark = worker.low_water_mark(thread, nr, args);
    let rest = match mark {
        Some(mark) => interrupted_calls::stack_pointer(outer)
            .and_then(|stack| low_water::rest(nr, args, (done, mark), stack, &read)),
        None if can_transfer_rest(worker, thread, nr, args, done) => advance(),
        None => None,
    };
    match rest.filter(|rest| rest.put(outer)) {
        Some(rest) if mark.is_some() => (Progress::BelowLowWater(rest.done), Some(rest.args)),
        Some(rest) => (Progress::Partial(rest.done), Some(rest.args)),
        None => (Progress::Partial(done), None),
    }
}

/// Whether the rest of a transfer can be made, of which `done` is complete.
fn can_transfer_rest(
    worker: &mut Worker,
    thread: &Thread,
    nr: u32,
    args: &[u64; 6],
    done: u64,
) -> bool {
    if let Some(output) = copies::output(nr, args) {
        let status = worker.status(thread, output);
        return status.is_ok_and(|status| copies::continues_into(status.mode));
    }
    match receives_all(thread, nr, args) {
        true => worker.can_receive_more(thread, nr, args),
        false => complete_last(worker, thread, nr, args, done),
    }
}
