//! Calls that a migration interrupts: resumed with their rest where the thread arrives, and
//! remembered where it leaves.

use image::interrupted_calls::{self, Rest, Shortened, Unfinished, copies};
use sys::errno::{ERESTARTNOINTR, RESTARTS};
use sys::seccomp::Notification;
use sys::thread::lock;

use crate::forwarding::low_water;
use crate::forwarding::receive_all;
use crate::forwarding::remote_call::{Verdict, Worker};
use crate::forwarding::socket_timeout::{self, Limited};
use crate::guest::{TemporaryMask, Thread};
use crate::handlers::mmsg;

/// A notified call, and what must be known if it is interrupted.
pub(crate) struct Resumed {
    /// The call, shortened to its rest if the thread has arrived within it.
    pub(crate) notified: Notification,
    /// Bytes that it has written before the thread arrived.
    done: u64,
    /// The thread has arrived within a call with a signal mask of its own.
    is_within: bool,
    /// The socket whose timeout is the rest of the wait.
    limited: Option<Limited>,
    /// When the wait of a limited call has begun.
    since_ns: Option<u64>,
    /// The wait of a call whose timeout may be overwritten while it waits: by the kernel, or with its rest.
    wait: Option<Unfinished>,
    /// The call continues a wait that had begun before.
    is_continued: bool,
    /// The call continues a read up to its low-water mark.
    is_below_low_water: bool,
}

impl Resumed {
    /// Begins to serve a notified call.
    ///
    /// # Errors The call's result: what it has written before the thread arrived, if the rest
    /// cannot be made.
    pub(crate) fn begin(
        worker: &mut Worker,
        thread: &Thread,
        notified: &Notification,
    ) -> Result<Resumed, u64> {
        let nr = notified.nr as u32;
        let (arrived, is_within) = {
            let mut state = lock(&thread.state);
            state.restarting = false;
            state.minds_terminal = false;
            // Without a handler in between, the kernel has restarted the interrupted call.
            let restarted = state.interrupted.take();
            let arrived = state.arrived.take().or(restarted);
            let arrived = arrived.filter(|call| call.nr == nr);
            // Under the same lock: no signal may find the thread outside the call that it arrived
            // in.
            let mask = arrived.and_then(|call| call.mask);
            state.temporary = mask.map(|mask| TemporaryMask { mask, at: 0 });
            (arrived, mask.is_some())
        };
        let done = arrived.and_then(|call| match call.rest {
            Rest::Written(done) => Some(done),
            Rest::Until(_) => None,
        });
        let mark = done.and_then(|_| low_water::mark(worker, thread, nr, &notified.args));
        if let Some(done) = done
            && mark.is_none()
            && !can_transfer_rest(worker, thread, nr, &notified.args, done)
        {
            return Err(done);
        }
        let (notified, done) = match arrived {
            Some(unfinished) => shorten(thread, *notified, &unfinished, mark)?,
            None => (*notified, 0),
        };
        worker.is_below_low_water = false;
        let args = &notified.args;
        let limited = arrived.and_then(|wait| socket_timeout::shorten(worker, thread, args, &wait));
        let is_limited = notified.is_native() && interrupted_calls::is_limited(nr);
        let since_ns = is_limited.then(interrupted_calls::now_ns);
        let continued = arrived
            .filter(Unfinished::has_deadline)
            .map(|call| Unfinished { mask: None, ..call });
        let in_place = since_ns
            .filter(|_| interrupted_calls::is_told_in_place(nr))
            .and_then(|since| interrupted_calls::of_call(thread.outer.raw(), nr, args, since));
        Ok(Resumed {
            notified,
            done,
            is_within,
            limited,
            since_ns,
            wait: continued.or(in_place),
            is_continued: continued.is_some(),
            is_below_low_water: mark.is_some(),
        })
    }

    /// The call has got its verdict. Returns the rest of its wait if it was interrupted: a migration may have
    /// done that, although it is only known at home so far.
    pub(crate) fn end(
        &self,
        worker: &mut Worker,
        thread: &Thread,
        verdict: &Verdict,
    ) -> Option<Unfinished> {
        if self.is_within {
            lock(&thread.state).temporary = None;
        }
        let (nr, args) = (self.notified.nr as u32, &self.notified.args);
        let is_interrupted =
            matches!(verdict, Verdict::Answer(result) if RESTARTS.contains(result));
        let since_ns = self.since_ns.filter(|_| is_interrupted);
        let interrupted = since_ns.and_then(|since| {
            self.wait
                .or_else(|| interrupted_calls::of_call(thread.outer.raw(), nr, args, since))
                .or_else(|| {
                    // Asks home.
                    let is_leaving = thread.process.is_leaving();
                    is_leaving.then(|| socket_timeout::wait(worker, thread, nr, args, since))?
                })
        });
        if let Some(limited) = &self.limited {
            socket_timeout::restore(worker, thread, limited);
        }
        interrupted
    }

    /// Returns the answer to the call, whose rest had `result`. A read that was interrupted below its low-water mark is
    /// made again for the rest, unless a signal comes first.
    pub(crate) fn answer(&self, worker: &Worker, thread: &Thread, result: i64) -> i64 {
        let whole = self.whole(result);
        let is_cut = match RESTARTS.contains(&result) {
            true => self.is_below_low_water,
            false => result > 0 && worker.is_below_low_water,
        };
        if !is_cut || !(thread.process.is_leaving() || worker.supervisor.stop_behind_call(thread)) {
            return whole;
        }
        let rest = Unfinished::transfer(self.notified.nr as u32, whole as u64);
        lock(&thread.state).arrived = Some(rest);
        ERESTARTNOINTR
    }

    /// The result of the whole call, of which `result` is that of the rest.
    fn whole(&self, result: i64) -> i64 {
        match self.done > 0 && RESTARTS.contains(&result) {
            // Interrupted before more was written: the write was short, and the program continues
            // it.
            true => self.done as i64,
            false if self.is_continued => {
                interrupted_calls::after_wait(self.notified.nr as u32, result)
            }
            false => Shortened::whole(self.done, result),
        }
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
    match receive_all::waits(thread, nr, args) {
        true => receive_all::goes_on(worker, thread, nr, args),
        false => mmsg::complete_last(worker, thread, nr, args, done),
    }
}

/// Shortens a call that the thread has arrived in to its rest, a read to that up to `mark`. Returns it with the bytes that were
/// written before; those alone as an error, if the rest of a write cannot be made.
fn shorten(
    thread: &Thread,
    mut notified: Notification,
    unfinished: &Unfinished,
    mark: Option<u64>,
) -> Result<(Notification, u64), u64> {
    let read = interrupted_calls::memory_of(thread.outer.raw());
    let shortened = interrupted_calls::stack_pointer(thread.outer.raw()).and_then(|stack| {
        let (args, now_ns) = (&notified.args, interrupted_calls::now_ns());
        match (unfinished.rest, mark) {
            (Rest::Written(done), Some(mark)) => {
                interrupted_calls::low_water::rest(unfinished.nr, args, (done, mark), stack, &read)
            }
            _ => interrupted_calls::shorten(unfinished, args, stack, now_ns, &read),
        }
    });
    match (shortened, unfinished.rest) {
        (Some(shortened), _) if shortened.put(thread.outer.raw()) => {
            notified.args = shortened.args;
            Ok((notified, shortened.done))
        }
        (_, Rest::Written(done)) => Err(done),
        (_, Rest::Until(_)) => Ok((notified, 0)),
    }
}
