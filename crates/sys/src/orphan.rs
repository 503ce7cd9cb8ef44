//! Helper processes, which must be no children of the command.

use std::io;

use crate::process::{self, Side};

/// Runs `work` in a grandchild whose parent ends at once. Its result is the exit code.
///
/// # Errors
/// No process can be made.
pub fn fork(work: impl FnOnce() -> i32) -> io::Result<()> {
    // No SIGCHLD of it: where that is blocked, the command would find it pending.
    let Side::Parent(middle) = process::fork_quietly()? else {
        process::exit_now(match process::fork() {
            Ok(Side::Parent(_)) => 0,
            Ok(Side::Child) => work(),
            Err(_) => 1,
        });
    };
    process::wait_for(middle).map(drop)
}
