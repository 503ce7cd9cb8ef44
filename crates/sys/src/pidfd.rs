//! Processes by descriptor: `pidfd_open(2)`, `pidfd_getfd(2)`, `pidfd_send_signal(2)`.
#![allow(unsafe_code, reason = "raw pidfd system calls")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::ptr;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// `struct pidfd_info` as of Linux 6.13; what later versions add is not asked for.
#[repr(C)]
#[derive(Default)]
struct Info {
    mask: u64,
    cgroup: u64,
    pid: u32,
    tgid: u32,
    ppid: u32,
    ids: [u32; 8],
    exit_code: i32,
}

const _: () = assert!(size_of::<Info>() == 64);
const PIDFD_GET_INFO: libc::Ioctl = 0xc040_ff0b_u32 as libc::Ioctl;
const PIDFD_INFO_PID: u64 = 1;

/// A descriptor for process `pid`; stays valid, and harmless, after its end.
pub fn open(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: no pointers are passed.
    let fd = crate::check(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
    // SAFETY: the kernel has just given us this descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// A descriptor by which [`getfd`] reaches the files of thread `tid`. Before Linux 6.9 it is that of the thread's process.
pub fn of_thread(tid: i32) -> io::Result<OwnedFd> {
    // SAFETY: no pointers are passed.
    let opened = unsafe { libc::syscall(libc::SYS_pidfd_open, tid, libc::PIDFD_THREAD) };
    match crate::check(opened) {
        // SAFETY: the kernel has just given us this descriptor.
        Ok(fd) => Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) }),
        Err(_) => open(tid).or_else(|error| {
            crate::proc_text::status_number(tid, "Tgid:").map_or(Err(error), open)
        }),
    }
}

/// Sends `signal` to the process behind `pidfd`, which no other process can be.
///
/// # Errors
/// `ESRCH`: it has ended. `EPERM`: it is another user's.
pub fn send_signal(pidfd: BorrowedFd<'_>, signal: i32) -> io::Result<()> {
    let (fd, info) = (pidfd.as_raw_fd(), ptr::null::<libc::siginfo_t>());
    // SAFETY: a null pointer is allowed: the kernel fills in what kill(2) would.
    let sent = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, fd, signal, info, 0) };
    crate::check(sent).map(drop)
}

/// A duplicate of descriptor `fd` of the process behind `pidfd`, close-on-exec.
///
/// Needs the right to trace that process. `EBADF` if it has no such descriptor.
pub fn getfd(pidfd: BorrowedFd<'_>, fd: i32) -> io::Result<OwnedFd> {
    // SAFETY: no pointers are passed.
    let fd =
        crate::check(unsafe { libc::syscall(libc::SYS_pidfd_getfd, pidfd.as_raw_fd(), fd, 0) })?;
    // SAFETY: the kernel has just given us this descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// Parent of the process behind `pidfd` as our pid namespace numbers it; 0 if
/// it has none there. Read as getppid(2) reads it, so it is as current.
///
/// `ENOTTY`: the kernel is older than 6.13. `ESRCH`: the process is gone.
pub fn parent(pidfd: BorrowedFd<'_>) -> io::Result<i32> {
    let mut info = Info {
        mask: PIDFD_INFO_PID,
        ..Info::default()
    };
    // SAFETY: `info` is a live local of the size that the request encodes.
    let ret = unsafe { libc::ioctl(pidfd.as_raw_fd(), PIDFD_GET_INFO, &raw mut info) };
    crate::check(ret)?;
    Ok(info.ppid as i32)
}

/// Sleeps until one of the processes behind `pidfds` has ended.
pub fn await_end(pidfds: &[BorrowedFd<'_>]) {
    let mut fds = Vec::from_iter(pidfds.iter().map(|fd| PollFd::new(*fd, PollFlags::POLLIN)));
    // Interrupted only by signals that have no handler here.
    while poll(&mut fds, PollTimeout::NONE).is_err() {}
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn parent_is_what_getppid_says() {
        let me = open(std::process::id() as i32).unwrap();
        match parent(me.as_fd()) {
            Ok(parent) => assert_eq!(parent, std::os::unix::process::parent_id() as i32),
            Err(error) => assert_eq!(error.raw_os_error(), Some(libc::ENOTTY)),
        }
    }

    #[test]
    fn a_signal_reaches_the_process_and_no_later_one() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let pidfd = open(child.id() as i32).unwrap();
        send_signal(pidfd.as_fd(), libc::SIGTERM).unwrap();
        assert!(!child.wait().unwrap().success());
        let error = send_signal(pidfd.as_fd(), 0).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ESRCH));
    }
}
