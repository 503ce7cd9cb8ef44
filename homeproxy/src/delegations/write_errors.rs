//! Errors of writes that had returned already. A process learns of each by a later call, or by its exit status.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use sys::thread::lock;
use syscalls::wire::WireCall;

use crate::process::deputy::Deputy;
use crate::process::parts::Part;

/// Exit status of a process that would have reported success: `EX_IOERR` of sysexits(3).
pub(crate) const STATUS: i32 = 74;

/// The unreported errors of one process, by descriptor.
#[derive(Default)]
pub(crate) struct WriteErrors(Mutex<BTreeMap<i32, i32>>);

impl WriteErrors {
    /// Records an error. Returns whether it is the descriptor's first.
    pub(crate) fn add(&self, fd: i32, errno: i32) -> bool {
        lock(&self.0).insert(fd, errno).is_none()
    }

    /// Takes the error that `call` reports, as its result.
    pub(crate) fn take(&self, call: &WireCall<'_>) -> Option<i64> {
        const REPORTING: [i64; 7] = [
            libc::SYS_write,
            libc::SYS_pwrite64,
            libc::SYS_writev,
            libc::SYS_pwritev,
            libc::SYS_fsync,
            libc::SYS_fdatasync,
            libc::SYS_close,
        ];
        REPORTING.contains(&call.nr.into()).then_some(())?;
        lock(&self.0)
            .remove(&(call.args[0] as i32))
            .map(|errno| -i64::from(errno))
    }

    pub(crate) fn has_any(&self) -> bool {
        !lock(&self.0).is_empty()
    }
}

impl Part for Arc<WriteErrors> {}

impl Deputy {
    /// Errors of writes that its host has answered. The next program of the process inherits them.
    pub(crate) fn write_errors(&self) -> &Arc<WriteErrors> {
        self.parts.get()
    }
}
