//! What `/proc` shows of a process at its execve. It is read once for all who ask: one thread handles every execve of a job.

use std::fs::{self, Metadata};

use sys::invocation::Invocation;

/// A program before its first instruction.
pub(crate) struct NewProgram {
    /// The attributes of its executable; `None`: the process hides them, or was killed.
    pub(crate) file: Option<Metadata>,
    /// With `argv[0]`; empty if the process was killed.
    pub(crate) arguments: Vec<Vec<u8>>,
}

impl NewProgram {
    pub(crate) fn of(pid: i32) -> NewProgram {
        NewProgram {
            file: executable(pid),
            arguments: Invocation::arguments_of(pid).unwrap_or_default().arguments,
        }
    }
}

/// Returns the attributes of the executable of process `pid`.
pub(crate) fn executable(pid: i32) -> Option<Metadata> {
    fs::metadata(format!("/proc/{pid}/exe")).ok()
}
