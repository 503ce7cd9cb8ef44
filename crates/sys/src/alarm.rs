//! A periodic signal that interrupts the blocking calls of one thread, for calls that have no timeout of their own.
#![allow(
    unsafe_code,
    reason = "installs a signal handler; with musl no wrapper makes a timer for a thread"
)]

use std::io;
use std::time::Duration;

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::sys::time::TimeSpec;

const SIGNAL: Signal = Signal::SIGALRM;

/// Until it is dropped, blocking calls of the thread that has started it fail with `EINTR` once in each interval.
pub(crate) struct Alarm {
    /// The kernel's id.
    timer: i32,
}

impl Alarm {
    pub(crate) fn start(interval: Duration) -> io::Result<Alarm> {
        thread_local!(static HANDLED: nix::Result<()> = handle());
        HANDLED.with(|handled| *handled)?;
        // SAFETY: all zeros are a valid `sigevent`.
        let mut event: libc::sigevent = unsafe { std::mem::zeroed() };
        event.sigev_notify = libc::SIGEV_THREAD_ID;
        event.sigev_signo = SIGNAL as i32;
        event.sigev_notify_thread_id = nix::unistd::gettid().as_raw();
        let (clock, mut timer) = (libc::CLOCK_MONOTONIC, 0i32);
        // SAFETY: both pointers are to live locals of the kernel's types.
        crate::check(unsafe {
            libc::syscall(
                libc::SYS_timer_create,
                clock,
                &raw const event,
                &raw mut timer,
            )
        })?;
        let alarm = Alarm { timer };
        let times = [*TimeSpec::from(interval).as_ref(); 2];
        // SAFETY: `times` is a live `itimerspec`, and the former one is not asked for.
        crate::check(unsafe {
            libc::syscall(libc::SYS_timer_settime, timer, 0, times.as_ptr(), 0usize)
        })?;
        Ok(alarm)
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        // SAFETY: no pointers are passed, and the timer is ours.
        unsafe { libc::syscall(libc::SYS_timer_delete, self.timer) };
    }
}

fn handle() -> nix::Result<()> {
    extern "C" fn nothing(_: i32) {}
    // Without `SA_RESTART`.
    let action = SigAction::new(
        SigHandler::Handler(nothing),
        SaFlags::empty(),
        SigSet::empty(),
    );
    // SAFETY: the handler does nothing.
    unsafe { sigaction(SIGNAL, &action) }?;
    SigSet::from(SIGNAL).thread_unblock()
}
