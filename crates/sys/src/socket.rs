//! Options of sockets that `nix` does not read or set, socket(7).
#![allow(
    unsafe_code,
    reason = "raw getsockopt and setsockopt with a buffer of our own"
)]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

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
    crate::check(ret).map(|_| value)
}

/// Reads an option whose value is an integer.
///
/// # Errors
/// The kernel's: the socket has no such option.
pub fn integer_option(socket: impl AsFd, level: i32, name: i32) -> io::Result<i32> {
    option(socket.as_fd(), level, name).map(|[value]| value.cast_signed())
}

/// Sets an option whose value is an integer.
///
/// # Errors
/// Those of setsockopt(2).
pub fn set_integer_option(socket: impl AsFd, level: i32, name: i32, value: i32) -> io::Result<()> {
    let (number, at) = (socket.as_fd().as_raw_fd(), (&raw const value).cast());
    // SAFETY: `value` is a live local of the 4 bytes that the kernel reads.
    let ret = unsafe { libc::setsockopt(number, level, name, at, 4) };
    crate::check(ret).map(drop)
}

/// Returns the bytes that a read of the socket waits for: `SO_RCVLOWAT`.
///
/// # Errors
/// The kernel's: it is no socket.
pub fn low_water_mark(socket: impl AsFd) -> io::Result<u64> {
    option(socket.as_fd(), libc::SOL_SOCKET, libc::SO_RCVLOWAT).map(|[bytes]| bytes.into())
}

/// Opens the file that a Unix socket is bound to, with `O_PATH`.
///
/// # Errors
/// `ENOENT`: it has none. `EPERM`: the caller lacks `CAP_NET_ADMIN` over the socket's namespace.
pub fn bound_file(socket: impl AsFd) -> io::Result<OwnedFd> {
    const SIOCUNIXFILE: libc::Ioctl = 0x89e0;
    // SAFETY: the request has no argument.
    let fd = crate::check(unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), SIOCUNIXFILE) })?;
    // SAFETY: the kernel has just given us this descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}
