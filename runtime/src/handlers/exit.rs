//! exit(2), the end of one thread.

use reasons::HomeCall;
use sys::errno::ERESTARTNOINTR;

use super::pinning;
use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::signalling;

pub(super) fn exit(worker: &mut Worker, call: Syscall) -> Verdict {
    let thread = call.thread;
    let (supervisor, process) = (&worker.supervisor, &thread.process);
    let loses_leader = thread.tid == process.pid && supervisor.threads.of(process.pid).len() > 1;
    let what = || HomeCall::described("exit", "exit in its main thread");
    if loses_leader && pinning::leave_before(worker, thread, what())
        || !signalling::prepare_exit(supervisor, thread)
    {
        return Verdict::Answer(ERESTARTNOINTR);
    }
    if loses_leader {
        // Home reaches the descriptors of a process through its leader.
        supervisor
            .files
            .delegations
            .with(vfs::Client::revoke_credit);
    }
    Verdict::Native
}
