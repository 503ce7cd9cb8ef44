//! Copies the content of a pipe without consuming it, tee(2).
#![allow(unsafe_code, reason = "raw tee system call")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Copies at most `bytes` from one pipe `into` another, without waiting. Returns how many.
///
/// # Errors
/// `EAGAIN`: the first is empty and has a writer, or the second is full.
pub fn copy(from: BorrowedFd<'_>, into: BorrowedFd<'_>, bytes: usize) -> io::Result<usize> {
    // SAFETY: no pointers are passed.
    let ret = unsafe {
        libc::tee(
            from.as_raw_fd(),
            into.as_raw_fd(),
            bytes,
            libc::SPLICE_F_NONBLOCK,
        )
    };
    crate::check(ret as i64).map(|copied| copied as usize)
}
