//! When a process gets its next snapshot, and when it needs too many. Pure.

use std::time::{Duration, Instant};

/// Bounds of the time between snapshots that no call needs, and so of the work that is lost with a host.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(300);
/// That time as a multiple of the last pause, for 3 % of overhead; and the same for a process that is exposed.
const INTERVAL_PAUSES: u32 = 33;
const URGENT_PAUSES: u32 = 4;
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

    pub(super) fn is_due(&self, now: Instant, is_urgent: bool) -> bool {
        let (end, pause) = self.last;
        let interval = match is_urgent {
            true => pause * URGENT_PAUSES,
            false => (pause * INTERVAL_PAUSES).max(INTERVAL_MIN),
        };
        self.allows(now) && end + interval.min(INTERVAL_MAX) <= now
    }

    /// Whether the process has run long enough since its last pause to make up for it.
    pub(super) fn can_afford(&self, now: Instant) -> bool {
        let (end, pause) = self.last;
        end + (pause * INTERVAL_PAUSES).min(INTERVAL_MAX) <= now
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
        (self.last, self.failure) = ((now, pause), None);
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
            assert!(pace.is_due(due, false) && !pace.is_due(due - MS, false));
            assert!(pace.is_due(now + MS * pause * 4, true));
            assert!(
                pace.can_afford(now + MS * pause * 33) && !pace.can_afford(now + MS * pause * 4)
            );
        }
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
