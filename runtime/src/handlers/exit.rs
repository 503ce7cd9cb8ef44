//! exit(2), the end of one thread.

use sys::errno::ERESTARTNOINTR;

use super::paged_memory;
use crate::forwarding::remote_call::{Verdict, Worker};
use crate::guest::Thread;
use crate::signals;

pub(crate) fn exit(worker: &Worker, thread: &Thread) -> Verdict {
    let (supervisor, process) = (&worker.supervisor, &thread.process);
    let loses_leader = thread.tid == process.pid && supervisor.threads.of(process.pid).len() > 1;
    let what = "exit in its main thread";
    if loses_leader && paged_memory::leave_before(worker, thread, "exit", what)
        || !signals::prepare_exit(supervisor, thread)
    {
        return Verdict::Answer(ERESTARTNOINTR);
    }
    if loses_leader {
        // Home reaches the descriptors of a process through its leader.
        supervisor.delegations.with(vfs::Client::revoke_credit);
    }
    Verdict::Native
}
