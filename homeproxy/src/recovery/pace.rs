//! When a process gets its next snapshot, and when it needs too many. Pure.

use std::time::{Duration, Instant};

/// Bounds of the time between snapshots that no call needs, and so of the work that is lost with a host.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(300);
/// That time as a multiple of the last pause, for 3 % of overhead; and the same for a process that is exposed.
const INTERVAL_PAUSES: u32 = 33;
const URGENT_PAUSES: u32 = 4;
/// The last pause tells nothing of what a process has written since. So such a snapshot may have only so many bytes, and
/// for each second since the last one what 1 Gbit/s carries in 3 % of it.
const FREE_BYTES: u64 = 16 << 20;
const BYTES_PER_SECOND: u64 = 4 << 20;
/// Bounds of the time for which output is held. A process that ends within the first needs no snapshot for its last words.
const HELD_MIN: Duration = Duration::from_millis(200);
const HELD_MAX: Duration = Duration::from_secs(30);
/// Time after the first failure in a row; it doubles.
const RETRY_MIN: Duration = Duration::from_millis(500);
/// Least snapshots and time by which a process is judged.
const SAMPLE_COUNT: u32 = 8;
const SAMPLE_TIME: Duration = Duration::from_secs(1);
/// A process is too slow on a host if it pauses for more than one part in so many.
const PAUSED_PARTS: u32 = 4;

pub(crate) struct Pace {
    /// End of the last snapshot, and for how long that paused the process.
    last: (Instant, Duration),
    /// Least time from then until the next attempt, if one has been too large.
    age_min: Duration,
    /// Why the last attempt has failed, when, and the time until the next.
    failure: Option<(String, Instant, Duration)>,
    /// Start of the present sample, and its pauses: their sum and number.
    sample: (Instant, Duration, u32),
}

impl Default for Pace {
    fn default() -> Pace {
        let now = Instant::now();
        Pace {
            last: (now, Duration::ZERO),
            age_min: Duration::ZERO,
            failure: None,
            sample: (now, Duration::ZERO, 0),
        }
    }
}

impl Pace {
    /// Whether a snapshot may be tried.
    pub(super) fn allows(&self, now: Instant) -> bool {
        let failure = self.failure.as_ref();
        failure.is_none_or(|(_, at, retry)| *at + *retry <= now)
    }

    /// Returns for how many bytes at most a snapshot is due, if one is. `held`: since when output, or the end of a thread, waits for it.
    pub(super) fn due(&self, now: Instant, is_urgent: bool, held: Option<Instant>) -> Option<u64> {
        let (age, pause) = (self.age(now), self.last.1);
        let held = held.map_or(Duration::ZERO, |since| now - since);
        self.allows(now).then_some(())?;
        if age >= INTERVAL_MAX || held >= HELD_MAX || is_urgent && age >= pause * URGENT_PAUSES {
            return Some(u64::MAX);
        }
        let is_wanted = age >= INTERVAL_MIN || held >= HELD_MIN;
        let is_earned = age >= (pause * INTERVAL_PAUSES).max(self.age_min);
        (is_wanted && is_earned).then(|| FREE_BYTES + age.as_secs() * BYTES_PER_SECOND)
    }

    /// Notes that the process has written too much for a snapshot at this age.
    pub(crate) fn put_off(&mut self, now: Instant) {
        self.age_min = self.age(now) * 2;
    }

    pub(super) fn fail(&mut self, now: Instant, why: &str) {
        let retry = self.failure.as_ref().map(|(.., retry)| *retry * 2);
        let retry = retry.unwrap_or(RETRY_MIN).min(INTERVAL_MAX);
        self.failure = Some((why.to_owned(), now, retry));
    }

    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_ref().map(|(why, ..)| why.as_str())
    }

    /// Time since the last snapshot: the work that the loss of the host would cost.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        now - self.last.0
    }

    /// Records a snapshot that has paused the process until `now`. Returns whether the process is better off at home.
    pub(crate) fn record(&mut self, now: Instant, pause: Duration) -> bool {
        (self.last, self.age_min, self.failure) = ((now, pause), Duration::ZERO, None);
        let (start, paused, count) = &mut self.sample;
        (*paused, *count) = (*paused + pause, *count + 1);
        let elapsed = now - *start;
        if *count < SAMPLE_COUNT || elapsed < SAMPLE_TIME {
            return false;
        }
        let is_slow = *paused * PAUSED_PARTS > elapsed;
        self.sample = (now, Duration::ZERO, 0);
        is_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_long_pause_puts_off_the_next_snapshot() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        for (pause, seconds) in [(5, 10), (2000, 66), (60_000, 300)] {
            pace.record(now, MS * pause);
            let due = now + Duration::from_secs(seconds);
            assert!(
                pace.due(due, false, None).is_some() && pace.due(due - MS, false, None).is_none()
            );
            assert_eq!(pace.due(now + MS * pause * 4, true, None), Some(u64::MAX));
        }
    }

    #[test]
    fn held_output_waits_for_a_large_snapshot_but_not_for_ever() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        pace.record(now, MS);
        let due = |pace: &Pace, ms| pace.due(now + MS * ms, false, Some(now));
        assert_eq!([199, 200].map(|ms| due(&pace, ms)), [None, Some(16 << 20)]);
        pace.put_off(now + MS * 1000);
        assert_eq!(
            [1999, 2000].map(|ms| due(&pace, ms)),
            [None, Some(24 << 20)]
        );
        pace.put_off(now + MS * 20_000);
        assert_eq!(
            [29_999, 30_000].map(|ms| due(&pace, ms)),
            [None, Some(u64::MAX)]
        );
    }

    #[test]
    fn failures_are_retried_ever_later() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        for retry in [500, 1000, 2000] {
            pace.fail(now, "no room");
            assert!(pace.allows(now + MS * retry) && !pace.allows(now + MS * (retry - 1)));
        }
        pace.record(now, MS);
        assert!(pace.allows(now) && pace.failure().is_none());
    }

    #[test]
    fn only_a_process_that_pauses_much_and_often_is_slow() {
        let is_slow = |every: u32, pause: u32, count: u32| {
            let (mut pace, now) = (Pace::default(), Instant::now());
            (1..=count).any(|n| pace.record(now + MS * every * n, MS * pause))
        };
        assert!(is_slow(20, 10, 100));
        assert!(!is_slow(100, 10, 100));
        assert!(!is_slow(20, 10, 20), "a burst");
        assert!(!is_slow(3000, 2000, 2), "its first snapshot");
    }
}
