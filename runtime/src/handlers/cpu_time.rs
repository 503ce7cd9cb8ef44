//! getrusage(2), times(2): home knows the children and the ticks, this node knows what the body
//! uses.

use image::process_state::cpu_time::Spent;
use syscalls::memory::GuestMemory;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;

/// Lowest result that is an error.
const ERRORS: std::ops::Range<i64> = -4095..0;

pub(super) fn usage(worker: &mut Worker, call: Syscall) -> Verdict {
    let verdict = match call.args[0] as i32 {
        libc::RUSAGE_CHILDREN => worker.forward(call.thread, call.row, call.args),
        _ => Verdict::Native,
    };
    with_own_time(call, verdict)
}

pub(super) fn times(worker: &mut Worker, call: Syscall) -> Verdict {
    with_own_time(call, worker.forward(call.thread, call.row, call.args))
}

/// Completes home's answer to any `call`, which may be from a sample.
pub(crate) fn with_own_time(call: Syscall, verdict: Verdict) -> Verdict {
    let (thread, nr, args) = (call.thread, i64::from(call.row.nr), call.args);
    if matches!(nr, libc::SYS_getrusage | libc::SYS_times) {
        thread.process.cpu_time.note_asked();
    }
    let (libc::SYS_times, Verdict::Answer(result)) = (nr, &verdict) else {
        return verdict;
    };
    if args[0] == 0 || ERRORS.contains(result) {
        return verdict;
    }
    let process = &thread.process;
    let Ok(here) = Spent::in_ticks(process.outer.raw()) else {
        return Verdict::Gone;
    };
    let mut own = [0; 16];
    here.plus(process.cpu_time.spent()).add_to_ticks(&mut own);
    match thread.memory().write(args[0], &own) {
        Ok(()) => verdict,
        Err(_) => Verdict::error(libc::EFAULT),
    }
}

/// setitimer(2), getitimer(2): timers of CPU time run here, the one of real time at home.
pub(super) fn interval_timer(worker: &mut Worker, call: Syscall) -> Verdict {
    match call.args[0] {
        0 => worker.forward(call.thread, call.row, call.args),
        _ => Verdict::Native,
    }
}
