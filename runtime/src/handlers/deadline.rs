//! Calls that wait at home until a time of day: timer_settime(2), timerfd_settime(2),
//! mq_timedsend(3) and mq_timedreceive(3).
//!
//! A guest computes that time from the CLOCK_REALTIME of its host. Where home's clock differs, the
//! deadline is shifted by the difference. Home shifts a monotonic deadline itself, if it has slept.

use std::time::{Duration, SystemTime};

use image::process_state::clock_lead::{GUEST_CLOCK, TIMERS, from_timespec};
use image::process_state::clocks::Clocks;
use syscalls::memory::GuestMemory;
use zerocopy::IntoBytes;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::{Request, Worker};
use crate::guest::Thread;
use crate::guest_memory::{BodyMemory, OWN, Scratch};
use crate::own_calls::CLOCK;

/// Earliest deadline that is a time of day, the year 2001. The calls do not name their clock, but no
/// other clock gets that far: those count from boot.
const TIME_OF_DAY_MIN: Duration = Duration::from_secs(1_000_000_000);

pub(super) fn wait(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, mut args) = (call.thread, call.row, *call.args);
    let at = match i64::from(row.nr) {
        libc::SYS_mq_timedsend | libc::SYS_mq_timedreceive => args[4],
        // `it_value` of struct itimerspec. TFD_TIMER_ABSTIME is the same flag.
        _ if args[1] & libc::TIMER_ABSTIME as u64 != 0 => args[2].wrapping_add(16),
        _ => 0,
    };
    if at != 0 && TIMERS.contains(&row.nr.into()) {
        // An error means that the body has ended.
        let clocks = Clocks::now() + Clocks::ahead_in(thread.outer.raw()).unwrap_or_default();
        args[GUEST_CLOCK] = clocks.monotonic_ns as u64;
    }
    let args = &args;
    match at_home(worker, thread, at) {
        Some(deadline) => {
            let memory = Shifted {
                memory: thread.memory(),
                at,
                deadline,
            };
            worker.forward_once(thread, Request::new(row, args, &memory))
        }
        None => worker.forward(thread, row, args),
    }
}

/// Returns the deadline at address `at` by the clock of home. `None`: it needs no change, or it is
/// wrong, which home reports.
fn at_home(worker: &mut Worker, thread: &Thread, at: u64) -> Option<Duration> {
    let time = (at != 0).then(|| thread.memory().read_words(at))?.ok()?;
    let deadline = from_timespec(time).filter(|deadline| *deadline >= TIME_OF_DAY_MIN)?;
    let now = || SystemTime::UNIX_EPOCH.elapsed().ok();
    let answer = Scratch::new([0u64; 2]);
    let args = [libc::CLOCK_REALTIME as u64, OWN, 0, 0, 0, 0];
    let asked = now()?;
    let Verdict::Answer(0) = worker.internal_call(thread, &CLOCK, &args, &answer) else {
        return None;
    };
    shift(
        deadline,
        asked..=now()?,
        from_timespec(answer.into_inner())?,
    )
}

/// Shifts `deadline` to a clock that showed `home` at some moment of `trip`, so that it never passes
/// early. `None`: the clocks may be the same.
fn shift(
    deadline: Duration,
    trip: std::ops::RangeInclusive<Duration>,
    home: Duration,
) -> Option<Duration> {
    let shifted = deadline.saturating_add(home).saturating_sub(*trip.start());
    // A time of zero would disarm a timer.
    let (earliest, latest) = (
        Duration::from_nanos(1),
        Duration::from_secs(i64::MAX as u64),
    );
    (!trip.contains(&home)).then(|| shifted.clamp(earliest, latest))
}

/// The guest's memory, in which the struct timespec at `at` reads as `deadline`.
struct Shifted<'a> {
    memory: BodyMemory<'a>,
    at: u64,
    deadline: Duration,
}

impl GuestMemory for Shifted<'_> {
    fn read_some(&self, at: u64, into: &mut [u8]) -> usize {
        let read = self.memory.read_some(at, into);
        // The deadline is the end of its argument.
        if at.wrapping_add(read as u64) == self.at.wrapping_add(16)
            && let Some(place) = into[..read].last_chunk_mut::<16>()
        {
            let words = [self.deadline.as_secs(), self.deadline.subsec_nanos().into()];
            place.copy_from_slice(words.as_bytes());
        }
        read
    }

    fn write_some(&self, at: u64, from: &[u8]) -> usize {
        self.memory.write_some(at, from)
    }

    fn writable(&self, at: u64, bytes: u64) -> u64 {
        self.memory.writable(at, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_are_shifted_only_between_clocks_that_differ() {
        let s = Duration::from_secs;
        let shifted = |deadline, home| shift(s(deadline), s(1000)..=s(1002), s(home));
        assert_eq!(shifted(1010, 1001), None);
        assert_eq!(shifted(1010, 1600), Some(s(1610)));
        assert_eq!(shifted(1010, 400), Some(s(410)));
        assert_eq!(shifted(500, 400), Some(Duration::from_nanos(1)));
        assert_eq!(shifted(i64::MAX as u64, 1600), Some(s(i64::MAX as u64)));
    }
}
