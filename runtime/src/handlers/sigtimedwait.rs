//! rt_sigtimedwait(2): a signal from home is pending in the body, but only the runtime has its
//! details.
//!
//! The worker waits. Once a signal of the set is pending, it has the thread stopped and lets the
//! call proceed. The kernel here then takes the signal, and the tracer writes the original details
//! to the guest.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sys::errno::ERESTARTNOINTR;
use sys::thread::lock;
use syscalls::GuestMemory;

use crate::forwarding::remote_call::{Verdict, Worker};
use crate::guest::{Disposition, Task, Thread};
use crate::signals;

/// Interval of checks: a signal may also come from the kernel here, as that of a timer of CPU time.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn wait(worker: &Worker, thread: &Arc<Thread>, args: &[u64; 6]) -> Verdict {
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
    lock(&thread.state).awaited = set;
    let verdict = await_pending(thread, set, deadline);
    lock(&thread.state).awaited = 0;
    if let Verdict::Native = verdict {
        thread.add_task(Task::GiveDetails(info_at));
        if !worker.supervisor.stop_behind_call(thread) {
            return Verdict::Gone;
        }
    }
    verdict
}

/// Waits until a signal of `set` is pending, for the kernel here to take it, or until the call ends otherwise.
fn await_pending(thread: &Thread, set: u64, deadline: Option<Instant>) -> Verdict {
    loop {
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
        thread.process.await_change(limit);
    }
}

/// Whether one of these signals ends the process by its default action.
fn deadly(thread: &Thread, signals: u64) -> bool {
    let dispositions = lock(&thread.process.dispositions);
    (1..=64).any(|signal| {
        signals & 1 << (signal - 1) != 0
            && dispositions.of[signal] == Disposition::Default
            && signals::ends(signal as i32)
    })
}
