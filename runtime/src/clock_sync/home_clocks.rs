//! How far home's clocks are ahead of this node's.
//!
//! A round trip gives bounds: home has read its clocks after the question was sent, and before the
//! answer arrived. So the quickest round trip is the most precise. Bounds widen with their age,
//! since no two clocks run at quite the same speed.

use std::time::Duration;

use image::process_state::clocks::Clocks;

use crate::lanes::client::RoundTrip;

/// Most that two clocks may drift apart in a given time: one ten-thousandth. Quartz is better than
/// that. A clock that is being corrected may be worse, which the next round trip shows.
const DRIFT_DIVISOR: i64 = 10_000;

/// Bounds, in nanoseconds, of how far one clock of home is ahead of this node's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Bounds {
    low: i64,
    high: i64,
    /// Time of this node's clock at the measurement.
    at: i64,
}

impl Bounds {
    fn of(sent: i64, home: i64, received: i64) -> Bounds {
        Bounds {
            low: home.saturating_sub(received),
            high: home.saturating_sub(sent),
            at: received,
        }
    }

    /// Combines two measurements. If they exclude each other, a clock was set or a machine was
    /// suspended: then only `newer` counts.
    fn and(self, newer: Bounds) -> Bounds {
        let drift = newer.at.saturating_sub(self.at).max(0) / DRIFT_DIVISOR;
        let low = newer.low.max(self.low.saturating_sub(drift));
        let high = newer.high.min(self.high.saturating_add(drift));
        match low <= high {
            true => Bounds { low, high, ..newer },
            false => newer,
        }
    }

    /// Returns `current` if it lies within the bounds, else their middle.
    fn choose(self, current: i64) -> i64 {
        match (self.low..=self.high).contains(&current) {
            true => current,
            false => self.low + (self.high - self.low) / 2,
        }
    }
}

/// Measurements of home's clocks.
#[derive(Debug, Default)]
pub(super) struct HomeClocks {
    /// Bounds for CLOCK_MONOTONIC and CLOCK_BOOTTIME.
    bounds: Option<[Bounds; 2]>,
}

impl HomeClocks {
    pub(super) fn learn(&mut self, trip: &RoundTrip) {
        let RoundTrip {
            sent,
            home,
            received,
        } = trip;
        let [monotonic, boottime] = [
            Bounds::of(sent.monotonic_ns, home.monotonic_ns, received.monotonic_ns),
            Bounds::of(sent.boottime_ns, home.boottime_ns, received.boottime_ns),
        ];
        self.bounds = Some(match self.bounds {
            Some([old_monotonic, old_boottime]) => {
                [old_monotonic.and(monotonic), old_boottime.and(boottime)]
            }
            None => [monotonic, boottime],
        });
    }

    /// Width of the bounds at time `now` of this node. `None`: home has not answered yet.
    pub(super) fn doubt(&self, now: Clocks) -> Option<Duration> {
        let [monotonic, _] = self.bounds.as_ref()?;
        let drift = now.monotonic_ns.saturating_sub(monotonic.at).max(0) / DRIFT_DIVISOR;
        let ns = monotonic
            .high
            .saturating_sub(monotonic.low)
            .saturating_add(2 * drift);
        Some(Duration::from_nanos(u64::try_from(ns).unwrap_or(0)))
    }

    /// Returns how far the clocks of new bodies are to be ahead of this node's. `current` is the
    /// value of earlier bodies, which is kept as long as it lies within the bounds. `None`: home has
    /// not answered yet.
    pub(super) fn ahead(&self, current: Clocks) -> Option<Clocks> {
        let [monotonic, boottime] = self.bounds?;
        Some(Clocks {
            monotonic_ns: monotonic.choose(current.monotonic_ns),
            boottime_ns: boottime.choose(current.boottime_ns),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Home's clock is ahead by `ahead` at first, and gains `gain` millionths. Question and answer
    /// travel for the given nanoseconds.
    fn after_trips(ahead: i64, gain: i64, trips: &[(i64, i64, i64)]) -> (Clocks, i64) {
        let mut clocks = HomeClocks::default();
        let home_at = |now: i64| now + ahead + now / 1_000_000 * gain;
        let mut last = 0;
        for (at, there, back) in trips {
            let same = |ns| Clocks {
                monotonic_ns: ns,
                boottime_ns: ns,
            };
            last = at + there + back;
            clocks.learn(&RoundTrip {
                sent: same(*at),
                home: same(home_at(at + there)),
                received: same(last),
            });
        }
        let found = clocks.ahead(Clocks::default()).expect("an answer");
        (found, home_at(last) - last)
    }

    #[test]
    fn the_quickest_round_trip_counts() {
        let ahead = 110_000_000_000;
        let trips = [(0, 900, 5000), (10_000, 100, 100), (20_000, 7000, 100)];
        let (found, right) = after_trips(ahead, 0, &trips);
        assert_eq!(right, ahead);
        assert!((found.monotonic_ns - right).abs() <= 100, "{found:?}");
        assert_eq!(found.monotonic_ns, found.boottime_ns);
    }

    #[test]
    fn clocks_that_part_are_followed() {
        const HOUR: i64 = 3_600_000_000_000;
        for gain in [-30, 0, 30, 400] {
            let trips: Vec<_> = (0..20).map(|n| (n * HOUR, 50_000, 80_000)).collect();
            let (found, right) = after_trips(-5_000_000_000, gain, &trips);
            let error = (found.monotonic_ns - right).abs();
            assert!(error <= 130_000, "{error} ns off at {gain}");
        }
    }

    #[test]
    fn clocks_that_may_be_the_same_are_taken_for_the_same() {
        assert_eq!(after_trips(0, 0, &[(5, 70, 20)]).0, Clocks::default());
        assert_eq!(HomeClocks::default().ahead(Clocks::default()), None);
    }

    /// A body may begin as soon as the answer is there: by then its clock shows no less than home's did.
    #[test]
    fn no_clock_goes_back() {
        let mut random = 7_u64;
        let mut next = |below: i64| {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (random >> 33) as i64 % below
        };
        for _ in 0..10_000 {
            let ahead = next(2_000_000) - 1_000_000;
            let (mut clocks, mut current, mut now) = (HomeClocks::default(), Clocks::default(), 0);
            for _ in 0..5 {
                let (there, back) = (next(300_000), next(300_000));
                let same = |ns| Clocks {
                    monotonic_ns: ns,
                    boottime_ns: ns,
                };
                let home = same(now + there + ahead);
                clocks.learn(&RoundTrip {
                    sent: same(now),
                    home,
                    received: same(now + there + back),
                });
                now += there + back;
                current = clocks.ahead(current).expect("an answer");
                assert!((same(now) + current).behind(home).is_zero());
                now += next(3_000_000_000);
            }
        }
    }
}
