//! getrusage(2), times(2): home knows the children and the ticks, this node knows what the body
//! uses.

use std::sync::atomic::Ordering;

use image::process_state::cpu_time::CpuTime;
use syscalls::memory::GuestMemory;

use crate::forwarding::remote_call::{Syscall, Verdict, Worker};

/// Lowest result that is an error.
const ERRORS: std::ops::Range<i64> = -4095..0;

pub(crate) fn usage(worker: &mut Worker, Syscall { thread, row, args }: Syscall) -> Verdict {
    thread.process.asks_cpu_time.store(true, Ordering::SeqCst);
    match args[0] as i32 {
        libc::RUSAGE_CHILDREN => worker.forward(thread, row, args),
        _ => Verdict::Native,
    }
}

pub(crate) fn times(worker: &mut Worker, Syscall { thread, row, args }: Syscall) -> Verdict {
    thread.process.asks_cpu_time.store(true, Ordering::SeqCst);
    let verdict = worker.forward(thread, row, args);
    let Verdict::Answer(result) = verdict else {
        return verdict;
    };
    if args[0] == 0 || ERRORS.contains(&result) {
        return verdict;
    }
    let process = &thread.process;
    let Ok(here) = CpuTime::in_ticks(process.outer.raw()) else {
        return Verdict::Gone;
    };
    let mut own = [0; 16];
    here.plus(process.spent).add_to_ticks(&mut own);
    match thread.memory().write(args[0], &own) {
        Ok(()) => verdict,
        Err(_) => Verdict::error(libc::EFAULT),
    }
}
