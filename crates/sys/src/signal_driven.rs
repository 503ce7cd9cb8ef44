//! Signal-driven I/O: who is signalled for an open file, F_GETOWN_EX(2const) and F_GETSIG(2const).
#![allow(unsafe_code, reason = "commands of fcntl that nix lacks")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Command of fcntl that sets the signal.
pub const F_SETSIG: i32 = 10;
const F_GETSIG: i32 = 11;
/// Command of fcntl that takes an [`Owner`].
pub const F_SETOWN_EX: i32 = 15;
const F_GETOWN_EX: i32 = 16;
/// [`Owner::kind`] of a thread.
pub const F_OWNER_TID: i32 = 0;
/// [`Owner::kind`] of a process.
pub const F_OWNER_PID: i32 = 1;

/// `struct f_owner_ex`.
#[repr(C)]
#[derive(Debug, Clone, Copy, Default)]
pub struct Owner {
    /// `F_OWNER_*`.
    pub kind: i32,
    /// 0: nobody.
    pub pid: i32,
}

/// Returns who is signalled for `file`, and the signal; 0 means SIGIO.
pub fn recipient(file: BorrowedFd<'_>) -> io::Result<(Owner, i32)> {
    let (fd, mut owner) = (file.as_raw_fd(), Owner::default());
    // SAFETY: a live structure of the kind that the kernel writes.
    crate::check(unsafe { libc::fcntl(fd, F_GETOWN_EX, &raw mut owner) })?;
    // SAFETY: no pointers are passed.
    let signal = crate::check(unsafe { libc::fcntl(fd, F_GETSIG) })?;
    Ok((owner, signal as i32))
}
