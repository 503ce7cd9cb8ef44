//! Descriptors of events with the state that another one has had: signalfd(2), timerfd_create(2).
#![allow(
    unsafe_code,
    reason = "raw signalfd4 and timerfd system calls: nix lacks real-time signals and TFD_IOC_SET_TICKS"
)]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

/// Takes the descriptor that a call has just returned.
fn created(result: i64) -> io::Result<OwnedFd> {
    let number = crate::check(result)? as i32;
    // SAFETY: the callers pass the result of a call that creates a descriptor, which nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

/// Creates a signalfd for `mask`: bit n-1 for signal n.
///
/// # Errors
/// Those of signalfd(2).
pub fn signals(mask: u64) -> io::Result<OwnedFd> {
    let flags = libc::SFD_CLOEXEC;
    // SAFETY: `mask` is a live local of the 8 bytes that the call reads.
    created(unsafe { libc::syscall(libc::SYS_signalfd4, -1, &raw const mask, 8, flags) })
}

/// Returns the `struct itimerspec` of a timerfd.
///
/// # Errors
/// `EINVAL`: it is none.
pub fn timer_setting(timer: BorrowedFd<'_>) -> io::Result<[u64; 4]> {
    let (number, mut setting) = (timer.as_raw_fd(), [0; 4]);
    // SAFETY: `setting` is a live local of the length that the call fills.
    let ret = unsafe { libc::syscall(libc::SYS_timerfd_gettime, number, setting.as_mut_ptr()) };
    crate::check(ret).map(|_| setting)
}

/// Creates a timerfd with a `struct itimerspec`, and with `expirations` that have not been read.
///
/// # Errors
/// Those of timerfd_create(2). `ENOTTY`: the kernel lacks CONFIG_CHECKPOINT_RESTORE.
pub fn timer(clock: i32, setting: [u64; 4], expirations: u64) -> io::Result<OwnedFd> {
    const TFD_IOC_SET_TICKS: u64 = 0x4008_5400;
    // SAFETY: no pointer is passed.
    let made = unsafe { libc::syscall(libc::SYS_timerfd_create, clock, libc::TFD_CLOEXEC) };
    let timer = created(made)?;
    let number = timer.as_raw_fd();
    // SAFETY: `setting` is a live local of the length that the call reads; the former setting is not asked for.
    let ret = unsafe {
        libc::syscall(
            libc::SYS_timerfd_settime,
            number,
            0,
            setting.as_ptr(),
            0usize,
        )
    };
    crate::check(ret)?;
    if expirations != 0 {
        let at = &raw const expirations;
        // SAFETY: `expirations` is a live local of the 8 bytes that the request reads.
        crate::check(unsafe { libc::syscall(libc::SYS_ioctl, number, TFD_IOC_SET_TICKS, at) })?;
    }
    Ok(timer)
}
