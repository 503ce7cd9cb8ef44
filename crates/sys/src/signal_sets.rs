//! Signals as the kernel's sets, in which bit 0 is signal 1. They include the real-time signals, which nix cannot name.
#![allow(unsafe_code, reason = "the C library's wrappers leave signals out")]

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, FromRawFd};

/// The highest signal.
pub const LAST: i32 = 64;

/// Returns the set of one signal; an empty one for a number that is no signal.
pub fn of(signal: i32) -> u64 {
    if (1..=LAST).contains(&signal) {
        1 << (signal - 1)
    } else {
        0
    }
}

/// Blocks exactly these signals in the calling thread. Returns those that were blocked.
pub fn block(signals: u64) -> u64 {
    let mut former = 0u64;
    // SAFETY: both sets are live, and have the size that is passed.
    unsafe {
        libc::syscall(
            libc::SYS_rt_sigprocmask,
            libc::SIG_SETMASK,
            &raw const signals,
            &raw mut former,
            8,
        )
    };
    former
}

/// Ignores exactly these signals, and gives all others their default action.
pub fn ignore(signals: u64) {
    for signal in 1..=LAST {
        let action = [u64::from(signals & of(signal) != 0), 0, 0, 0];
        // SAFETY: `action` is the kernel's struct sigaction, with SIG_IGN or SIG_DFL, which need no handler.
        unsafe { libc::syscall(libc::SYS_rt_sigaction, signal, action.as_ptr(), 0, 8) };
    }
}

/// Sends a signal as kill(2) does.
pub fn kill(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: no pointers are passed.
    crate::check(unsafe { libc::kill(pid, signal) }).map(drop)
}

/// A signalfd(2) that does not block.
pub struct Pending(File);

impl Pending {
    /// Opens one for these signals, which the caller has to [`block`].
    pub fn open(signals: u64) -> io::Result<Pending> {
        let flags = libc::SFD_CLOEXEC | libc::SFD_NONBLOCK;
        // SAFETY: the set is live, and has the size that is passed.
        let fd = crate::check(unsafe {
            libc::syscall(libc::SYS_signalfd4, -1, &raw const signals, 8, flags)
        })?;
        // SAFETY: the kernel has just made this descriptor for us.
        Ok(Pending(unsafe { File::from_raw_fd(fd as i32) }))
    }

    /// Takes the next signal, if one is pending.
    pub fn take(&self) -> Option<i32> {
        let mut info = [0; size_of::<libc::signalfd_siginfo>()];
        (&self.0)
            .read_exact(&mut info)
            .ok()
            .map(|()| info[0].into())
    }
}

impl AsFd for Pending {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Returns a child that has ended or stopped, and its raw wait status. `ECHILD`: there are no children.
pub fn changed_child() -> io::Result<Option<(i32, i32)>> {
    changed_child_also(0)
}

/// The same with further `flags` of waitpid(2).
pub fn changed_child_also(flags: i32) -> io::Result<Option<(i32, i32)>> {
    let mut status = 0;
    // SAFETY: `status` is a live local.
    let pid = crate::check(unsafe {
        libc::waitpid(-1, &raw mut status, libc::WNOHANG | libc::WUNTRACED | flags)
    })?;
    Ok((pid > 0).then_some((pid as i32, status)))
}
