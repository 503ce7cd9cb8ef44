//! Calls about files whose raw results are passed on to guests.
#![allow(unsafe_code, reason = "raw system calls")]

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};

/// Returns the words of `struct statx` for `path`, which begins at `start` or the working directory: statx(2).
pub fn statx(
    start: Option<BorrowedFd<'_>>,
    path: &CStr,
    flags: i32,
    mask: u32,
) -> io::Result<[u64; 32]> {
    let (start, mut words) = (
        start.map_or(libc::AT_FDCWD, |fd| fd.as_raw_fd()),
        [0u64; 32],
    );
    // SAFETY: `path` ends with a NUL, and `words` is a live local of the structure's size.
    crate::check(unsafe {
        libc::syscall(
            libc::SYS_statx,
            start,
            path.as_ptr(),
            flags,
            mask,
            words.as_mut_ptr(),
        )
    })?;
    Ok(words)
}

/// Renames a file, with the `flags` of renameat2(2). nix has that call only with glibc.
pub fn rename(from: &Path, to: &Path, flags: u32) -> io::Result<()> {
    let name = |path: &Path| CString::new(path.as_os_str().as_encoded_bytes());
    let (from, to, here) = (name(from)?, name(to)?, libc::AT_FDCWD);
    // SAFETY: both names are live, and end with a NUL.
    let result = unsafe {
        libc::syscall(
            libc::SYS_renameat2,
            here,
            from.as_ptr(),
            here,
            to.as_ptr(),
            flags,
        )
    };
    crate::check(result).map(drop)
}

/// Reads records of a directory into `room`, and returns their length: getdents64(2).
pub fn read_directory(directory: BorrowedFd<'_>, room: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the kernel writes at most `room.len()` bytes.
    let read = unsafe {
        libc::syscall(
            libc::SYS_getdents64,
            directory.as_raw_fd(),
            room.as_mut_ptr(),
            room.len(),
        )
    };
    Ok(crate::check(read)? as usize)
}

/// Makes room for `count` descriptors, as far as the limit allows. Call this before a second thread starts: from then
/// on each doubling of the table waits for a grace period of RCU, some milliseconds.
pub fn reserve_descriptors(any: BorrowedFd<'_>, count: u64) {
    let allowed = crate::limits::get(0, crate::limits::RLIMIT_NOFILE).map_or(0, |limit| limit.soft);
    let last = count.min(allowed).saturating_sub(1) as i32;
    // After a failure the table grows when it has to.
    let _ = fcntl(any, FcntlArg::F_DUPFD_CLOEXEC(last)).and_then(nix::unistd::close);
}

/// Sets an extended attribute of the file at `path`, or removes it if there is no `value`: setxattr(2).
pub fn change_xattr(path: &CStr, name: &CStr, value: Option<&[u8]>, flags: i32) -> io::Result<()> {
    let (path, name) = (path.as_ptr(), name.as_ptr());
    let ret = match value {
        // SAFETY: both strings are live, and `value` is for its length.
        Some(value) => unsafe {
            libc::setxattr(path, name, value.as_ptr().cast(), value.len(), flags)
        },
        // SAFETY: both strings are live.
        None => unsafe { libc::removexattr(path, name) },
    };
    crate::check(ret).map(drop)
}

/// Writes the dirty pages of `file` back, so that the next store through any mapping faults. On overlayfs it acts on the
/// file in its layer. It is FS_IOC_FIEMAP with FIEMAP_FLAG_SYNC, which unlike fsync(2) costs nothing for a clean file.
///
/// # Errors
/// `EOPNOTSUPP`: the file has no blocks on a disk, or its file system does not tell them.
pub fn write_back(file: BorrowedFd<'_>) -> io::Result<()> {
    const FIEMAP_FLAG_SYNC: u64 = 1;
    map_extents(file, FIEMAP_FLAG_SYNC)
}

/// Whether `file` is known to be on a disk, also if overlayfs hides its file system.
pub fn has_extents(file: BorrowedFd<'_>) -> bool {
    map_extents(file, 0).is_ok()
}

fn map_extents(file: BorrowedFd<'_>, flags: u64) -> io::Result<()> {
    const FS_IOC_FIEMAP: libc::Ioctl = 0xc020_660b_u32 as libc::Ioctl;
    // struct fiemap: start, length, flags and extents found, room for extents.
    let mut map = [0, 1, flags, 0u64];
    // SAFETY: `map` is a live local of the structure's size, and has room for no extent behind it.
    let done = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, map.as_mut_ptr()) };
    crate::check(done).map(drop)
}

/// Returns the id by which a FUSE server knows a file of its file system: the beginning of its handle, name_to_handle_at(2).
pub fn fuse_node(file: BorrowedFd<'_>) -> io::Result<u64> {
    // `struct file_handle`: the room for the handle, its type, and three words.
    let (mut handle, mut mount) = ([12u32, 0, 0, 0, 0], 0i32);
    // SAFETY: the path ends with a NUL, `handle` has the room that it states, and `mount` is a live local.
    crate::check(unsafe {
        libc::syscall(
            libc::SYS_name_to_handle_at,
            file.as_raw_fd(),
            c"".as_ptr(),
            handle.as_mut_ptr(),
            &raw mut mount,
            libc::AT_EMPTY_PATH,
        )
    })?;
    Ok(u64::from(handle[2]) << 32 | u64::from(handle[3]))
}
