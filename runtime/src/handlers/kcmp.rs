//! kcmp(2). Guests that share their memory or their signal handlers have deputies that do not.

use std::sync::Arc;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest::Thread;

const KCMP_VM: i32 = 1;
const KCMP_SIGHAND: i32 = 4;

pub(super) fn compare(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    // Home checks the arguments and the permission.
    let verdict = worker.forward(thread, row, args);
    let kind = args[2] as i32;
    if !matches!(
        (&verdict, kind),
        (Verdict::Answer(1..), KCMP_VM | KCMP_SIGHAND)
    ) {
        return verdict;
    }
    // Results are an order, so one deputy stands for all sharers in every comparison.
    let mut standing = *args;
    for tid in &mut standing[..2] {
        *tid = first_sharer(worker, *tid as i32, kind).map_or(*tid, |first| first as u64);
    }
    match standing == *args {
        true => verdict,
        false => worker.forward(thread, row, &standing),
    }
}

/// Returns the lowest pid of the guests here that share a resource with thread `tid`, unless that is its own.
fn first_sharer(worker: &Worker, tid: i32, kind: i32) -> Option<i32> {
    let threads = &worker.supervisor.threads;
    let own = threads.at_home(tid)?;
    let shares = |other: &Arc<Thread>| {
        other.process.memory.is_same_as(&own.process.memory)
            && (kind == KCMP_VM
                || sys::process::have_same_handlers(own.outer.raw(), other.outer.raw()))
    };
    let others = threads
        .leaders()
        .into_iter()
        .filter_map(|outer| threads.get(outer));
    let pids = others.filter(shares).map(|other| other.process.pid);
    pids.filter(|pid| *pid < own.process.pid).min()
}
