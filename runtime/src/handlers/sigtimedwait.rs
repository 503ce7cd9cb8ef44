//! rt_sigtimedwait(2): a signal from home is pending in the body, but only the runtime has its
//! details.
//!
//! The worker waits. Once a signal of the set is pending, it has the thread stopped and lets the
//! call proceed. The kernel here then takes the signal, and the tracer writes the original details
//! to the guest.

use std::time::{Duration, Instant};

use sys::errno::ERESTARTNOINTR;
use syscalls::GuestMemory;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest::{Chore, Thread};
use crate::signals::{self, Disposition};

/// Interval of checks: a signal may also come from the kernel here, as that of a timer of CPU time.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn wait(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, args) = (call.thread, call.args);
    let memory = thread.memory();
    let word = |at| memory.read_word(at);
    let [set_at, info_at, timeout_at, set_bytes, ..] = *args;
    let (8, Ok(set)) = (set_bytes, word(set_at)) else {
        // The kernel here returns the error.
        return Verdict::Native;
    };
    let mut deadline = None;
    if timeout_at != 0 {
        let (Ok(seconds), Ok(nanoseconds)) = (word(timeout_at), word(timeout_at.wrapping_add(8)))
        else {
            return Verdict::Native;
        };
        if (seconds as i64) < 0 || nanoseconds >= 1_000_000_000 {
            return Verdict::Native;
        }
        let time = Duration::new(seconds, nanoseconds as u32);
        deadline = Instant::now().checked_add(time);
    }
    thread.call.set_awaited(set);
    let verdict = await_pending(thread, set, deadline);
    thread.call.set_awaited(0);
    if let Verdict::Native = verdict
        && !worker
            .supervisor
            .inbox
            .run_behind_call(thread, Chore::GiveDetails(info_at))
    {
        return Verdict::Gone;
    }
    verdict
}

/// Waits until a signal of `set` is pending, for the kernel here to take it, or until the call ends otherwise.
fn await_pending(thread: &Thread, set: u64, deadline: Option<Instant>) -> Verdict {
    let wakeups = &thread.process.signals.wakeups;
    loop {
        let seen = wakeups.disturbances();
        let Some(sets) = signals::sets(thread.outer) else {
            return Verdict::Gone;
        };
        if deadly(thread, sets.pending & set & !sets.blocked) {
            // Only a blocked signal can be waited for.
            return Verdict::error(libc::EINTR);
        }
        if sets.pending & set != 0 {
            return Verdict::Native;
        }
        if sets.pending & !sets.blocked != 0 {
            return Verdict::error(libc::EINTR);
        }
        if thread.process.is_leaving() {
            return Verdict::Answer(ERESTARTNOINTR);
        }
        let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
        if left == Some(Duration::ZERO) {
            return Verdict::error(libc::EAGAIN);
        }
        let limit = left.map_or(LOOK_INTERVAL, |left| left.min(LOOK_INTERVAL));
        wakeups.wait(limit, || wakeups.disturbances() != seen);
    }
}

/// Whether one of these signals ends the process by its default action.
fn deadly(thread: &Thread, signals: u64) -> bool {
    (1..=64).any(|signal| {
        signals & 1 << (signal - 1) != 0
            && thread.process.signals.disposition(signal) == Disposition::Default
            && signals::ends(signal)
    })
}
