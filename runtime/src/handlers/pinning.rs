//! Calls after which a process cannot move any more. A guest makes them at home: on its host it could neither make a
//! call that works only at home, nor follow its shared memory or a mapped file there, nor outlast a drain.

use reasons::HomeCall;

use crate::clone::Birth;
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::inbox::Decision;

/// Has the process of `thread` migrate home for such a `call`. Returns whether it does: the thread then repeats its
/// call there.
pub(super) fn leave_before(worker: &Worker, thread: &Thread, call: HomeCall) -> bool {
    let inbox = &worker.supervisor.inbox;
    matches!(inbox.migrate_home(&thread.process, call), Decision::Leaves)
}

/// Names a call of the clone family that is such a call.
pub(crate) fn of_birth(birth: &Birth) -> Option<HomeCall> {
    let is_twin = birth.shares_memory() && !birth.is_thread() && !birth.is_vfork();
    is_twin.then(|| {
        HomeCall::described(
            "clone",
            "clone for a process with the same memory (CLONE_VM)",
        )
    })
}
