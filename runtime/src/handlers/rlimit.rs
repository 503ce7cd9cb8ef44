//! setrlimit(2), prlimit64(2): home decides and answers. Limits of memory and CPU time are then set
//! on the body, too, where they take effect.

use image::process_state::memory_locks::Right;
use image::process_state::rlimits;
use sys::limits::{self, Limit};
use syscalls::memory::GuestMemory;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{OWN, Scratch};
use crate::own_calls::GET_LIMIT;

pub(super) fn limit(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let (pid, resource, new) = match i64::from(row.nr) {
        libc::SYS_prlimit64 => (args[0] as i32, args[1] as u32, args[2]),
        _ => (0, args[0] as u32, args[1]),
    };
    let process = &thread.process;
    // Read the limit before the call: the body must get the same one as the deputy.
    let sets = new != 0 && (pid == 0 || pid == process.pid) && rlimits::acts_in_body(resource);
    let wanted = sets.then(|| thread.memory().read_words(new));
    let verdict = worker.forward(thread, row, args);
    if new != 0 && resource == limits::RLIMIT_SIGPENDING {
        process.signals.forget_queue_limit();
    }
    if let (Some(Ok([soft, hard])), Verdict::Answer(0)) = (wanted, &verdict) {
        if resource == limits::RLIMIT_MEMLOCK && process.memory.has_lock_right() {
            set_lockable(worker, thread);
            return verdict;
        }
        // Fails only if the body is gone.
        let left = rlimits::rest(resource, Limit { soft, hard }, process.cpu_time.spent());
        let _ = rlimits::change(process.outer.raw(), resource, left);
    }
    verdict
}

/// setuid(2) and its like.
pub(super) fn set_user(worker: &mut Worker, call: Syscall) -> Verdict {
    // Before the call: another thread may see its effect before this one returns.
    worker.supervisor.sender_uid.expect_change();
    credentials(worker, call)
}

/// A call that changes credentials, and by them how much memory may be locked.
pub(super) fn credentials(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let verdict = worker.forward(thread, row, args);
    if matches!(verdict, Verdict::Answer(0)) && thread.process.memory.has_lock_right() {
        set_lockable(worker, thread);
    }
    verdict
}

/// The body may lock as much memory as its deputy.
fn set_lockable(worker: &mut Worker, thread: &Thread) {
    let capabilities = worker.capabilities(thread);
    let limit = Scratch::new([0u64; 2]);
    let args = [0, limits::RLIMIT_MEMLOCK.into(), 0, OWN, 0, 0];
    let has_limit = worker.internal_call(thread, &GET_LIMIT, &args, &limit);
    let (Ok([effective, permitted]), Verdict::Answer(0)) = (capabilities, has_limit) else {
        // The process is ending.
        return;
    };
    let [soft, hard] = limit.into_inner();
    let limit = Right::of_sets(effective.into(), permitted.into()).extend(Limit { soft, hard });
    // Fails only if the body is gone.
    let _ = rlimits::change(thread.process.outer.raw(), limits::RLIMIT_MEMLOCK, limit);
}
