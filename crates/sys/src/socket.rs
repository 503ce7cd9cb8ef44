//! Options of sockets that `nix` does not read, socket(7).
#![allow(unsafe_code, reason = "raw getsockopt with a buffer of our own")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

/// Reads the first `WORDS` words of an option.
pub(crate) fn option<const WORDS: usize>(
    socket: BorrowedFd<'_>,
    level: i32,
    name: i32,
) -> io::Result<[u32; WORDS]> {
    let mut value = [0_u32; WORDS];
    let mut length = size_of_val(&value) as libc::socklen_t;
    // SAFETY: `value` and `length` are live locals, and the kernel writes at most `length` bytes.
    let ret = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            level,
            name,
            value.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    crate::check(i64::from(ret)).map(|_| value)
}

/// Returns the bytes that a read of the socket waits for: `SO_RCVLOWAT`.
///
/// # Errors
/// The kernel's: it is no socket.
pub fn low_water_mark(socket: impl AsFd) -> io::Result<u64> {
    option(socket.as_fd(), libc::SOL_SOCKET, libc::SO_RCVLOWAT).map(|[bytes]| bytes.into())
}
