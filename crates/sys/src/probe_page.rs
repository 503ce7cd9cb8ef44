//! A private page that is mapped only to see how the kernel treats it, mmap(2).
#![allow(
    unsafe_code,
    reason = "memmap2 maps nothing with other protections than its own"
)]

use std::ffi::c_void;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Length of the mapping.
pub(crate) const BYTES: usize = crate::PAGE_BYTES as usize;

/// Maps the first page of `file`, or an anonymous one, with protection `prot` while `probe` runs with its address.
pub(crate) fn with<T>(
    prot: i32,
    file: Option<BorrowedFd<'_>>,
    probe: impl FnOnce(*mut c_void) -> T,
) -> io::Result<T> {
    let (kind, fd) = file.map_or((libc::MAP_ANONYMOUS, -1), |file| (0, file.as_raw_fd()));
    let flags = libc::MAP_PRIVATE | kind;
    // SAFETY: a fresh mapping where the kernel chooses aliases nothing.
    let at = unsafe { libc::mmap(std::ptr::null_mut(), BYTES, prot, flags, fd, 0) };
    crate::check(at as i64)?;
    let found = probe(at);
    // SAFETY: the mapping just made; no reference to it exists.
    unsafe { libc::munmap(at, BYTES) };
    Ok(found)
}
