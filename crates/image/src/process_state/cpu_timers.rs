//! Interval timers of CPU time, ITIMER_VIRTUAL and ITIMER_PROF of setitimer(2). They count what the
//! process uses where it runs. So they migrate with it, and its deputy has none.

use std::io;

use nix::sys::time::TimeValLike;
use nix::time::{ClockId, clock_getres};
use sys::window::Call;

use crate::ImageError;
use crate::inject::answers::Answers;
use crate::inject::batches::Maker;
use crate::schema::{CpuTimers, ITIMER_WORDS};

const KINDS: [u64; 2] = [libc::ITIMER_VIRTUAL as u64, libc::ITIMER_PROF as u64];
const NONE: [u64; ITIMER_WORDS] = [0; ITIMER_WORDS];
/// Bytes of a `struct itimerval`.
pub(crate) const BYTES: usize = 8 * ITIMER_WORDS;

impl CpuTimers {
    /// Reads the timers of the thread's process.
    pub(crate) fn ask(thread: &mut impl Answers) -> io::Result<CpuTimers> {
        let mut timers = CpuTimers::default();
        for (kind, timer) in KINDS.into_iter().zip(&mut timers.0) {
            *timer = thread.words(libc::SYS_getitimer, &[kind], 1)?;
        }
        Ok(timers)
    }

    /// Whether a timer is armed.
    pub(crate) fn are_armed(&self) -> bool {
        self.0 != [NONE; 2]
    }

    /// Whether a timer has expired since the reading `before`: it is disarmed now, or has more time
    /// left.
    pub(crate) fn have_run_out_since(&self, before: &CpuTimers) -> bool {
        let left = |timer: &[u64; ITIMER_WORDS]| (timer[2], timer[3]);
        let mut both = before.0.iter().zip(&self.0);
        both.any(|(before, now)| {
            left(before) != (0, 0) && (left(now) == (0, 0) || left(now) > left(before))
        })
    }

    fn armed(&self) -> impl Iterator<Item = (u64, [u64; ITIMER_WORDS])> {
        let all = KINDS.into_iter().zip(self.0);
        all.filter(|(_, timer)| *timer != NONE)
    }

    /// Arms these timers with their remaining time.
    ///
    /// # Errors
    /// The process has ended.
    pub(crate) fn arm(&self, maker: &mut Maker<'_>) -> Result<(), ImageError> {
        let tick_us = tick_us()?;
        self.each(maker, |timer| without_tick(timer, tick_us))
    }

    /// Disarms these timers.
    ///
    /// # Errors
    /// The process has ended.
    pub(crate) fn disarm(&self, maker: &mut Maker<'_>) -> Result<(), ImageError> {
        self.each(maker, |_| NONE)
    }

    fn each(
        &self,
        maker: &mut Maker<'_>,
        to: impl Fn([u64; ITIMER_WORDS]) -> [u64; ITIMER_WORDS],
    ) -> Result<(), ImageError> {
        for (kind, timer) in self.armed() {
            let at = maker.lend_words(&to(timer));
            maker.add(
                libc::SYS_setitimer,
                &[kind, at, 0],
                "set a timer of CPU time",
            );
            maker.run()?;
        }
        Ok(())
    }

    /// Returns calls that disarm these timers; the process has [`BYTES`] zeros at `zeros`.
    pub(crate) fn disarming(&self, zeros: u64) -> impl Iterator<Item = Call> {
        self.armed()
            .map(move |(kind, _)| Call::new(libc::SYS_setitimer, &[kind, zeros, 0]))
    }
}

/// Returns the length of a scheduler tick in microseconds. The kernel adds one tick to a timer of
/// CPU time, because part of the first may be over (set_cpu_itimer of Linux).
fn tick_us() -> Result<u64, ImageError> {
    let tick = clock_getres(ClockId::CLOCK_MONOTONIC_COARSE);
    let tick = tick.map_err(|e| ImageError::step("ask how long a tick is", 0)(e.into()))?;
    Ok(tick.num_microseconds() as u64)
}

/// Returns the value to set so that the timer has as much left as `timer`, but at least a
/// microsecond.
fn without_tick(timer: [u64; ITIMER_WORDS], tick_us: u64) -> [u64; ITIMER_WORDS] {
    const SECOND_US: u64 = 1_000_000;
    let [every, every_us, left, left_us] = timer;
    let us = left.saturating_mul(SECOND_US).saturating_add(left_us);
    if us == 0 {
        return timer;
    }
    let us = us.saturating_sub(tick_us).max(1);
    [every, every_us, us / SECOND_US, us % SECOND_US]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_much_is_left_as_before() {
        let tick = 4000;
        assert_eq!(without_tick([0, 7, 1, 1000], tick), [0, 7, 0, 997_000]);
        assert_eq!(without_tick([0, 7, 0, 3000], tick), [0, 7, 0, 1]);
        assert_eq!(without_tick(NONE, tick), NONE);
        assert!((1..=10_000).contains(&tick_us().unwrap()));
    }

    #[test]
    fn expired_timers_are_reported() {
        let left = |seconds, us| CpuTimers([NONE, [0, 150, seconds, us]]);
        assert!(!left(1, 100).have_run_out_since(&left(1, 100)));
        assert!(!left(0, 100).have_run_out_since(&left(1, 50)));
        assert!(left(0, 0).have_run_out_since(&left(0, 7)));
        assert!(left(0, 140).have_run_out_since(&left(0, 7)));
        assert!(!CpuTimers::default().have_run_out_since(&CpuTimers::default()));
        assert!(left(0, 7).are_armed() && !CpuTimers::default().are_armed());
    }
}
