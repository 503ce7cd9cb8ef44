//! personality(2). The deputy keeps it, since home's kernel applies it: in uname, in select, and at the next execve.

use reasons::HomeCall;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;

/// The argument that only asks for the personality.
const QUERY: i32 = -1;

pub(super) fn set(worker: &mut Worker, call: Syscall) -> Verdict {
    let persona = call.args[0] as i32;
    // This flag acts at once, on every further mapping.
    match persona != QUERY && persona & libc::READ_IMPLIES_EXEC != 0 {
        true => worker.migrate_home(call.thread, HomeCall::named(call.row.name)),
        false => worker.forward(call.thread, call.row, call.args),
    }
}
