//! A periodic signal that interrupts the blocking calls of one thread, for calls that have no timeout of their own.
#![allow(unsafe_code, reason = "installs a signal handler")]

use std::io;
use std::time::Duration;

use nix::sys::signal::{
    SaFlags, SigAction, SigEvent, SigHandler, SigSet, SigevNotify, Signal, sigaction,
};
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;

const SIGNAL: Signal = Signal::SIGALRM;

/// Until it is dropped, blocking calls of the thread that has started it fail with `EINTR` once in each interval.
pub(crate) struct Alarm {
    _timer: Timer,
}

impl Alarm {
    pub(crate) fn start(interval: Duration) -> io::Result<Alarm> {
        thread_local!(static HANDLED: nix::Result<()> = handle());
        HANDLED.with(|handled| *handled)?;
        let event = SigEvent::new(SigevNotify::SigevThreadId {
            signal: SIGNAL,
            thread_id: nix::unistd::gettid().as_raw(),
            si_value: 0,
        });
        let mut timer = Timer::new(ClockId::CLOCK_MONOTONIC, event)?;
        let expiration = Expiration::Interval(interval.into());
        timer.set(expiration, TimerSetTimeFlags::empty())?;
        Ok(Alarm { _timer: timer })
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
