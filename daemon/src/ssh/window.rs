//! The congestion window of a tunnel. It keeps the queues in ssh and its socket short, so that a call does not wait
//! behind a transfer: twice the bandwidth-delay product, as in BBR.

use std::time::Duration;

/// Bytes that may be in flight on any link.
const BYTES_MIN: usize = 64 << 10;
const BYTES_MAX: usize = 8 << 20;
/// Time for which the highest delivery rate counts.
const EPOCH: Duration = Duration::from_secs(2);
/// Time for which a round-trip time counts: so many round trips, but at least that long.
const TERM_ROUND_TRIPS: u32 = 10;
const TERM_MIN: Duration = Duration::from_millis(200);

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Cruising,
    /// The window is narrowed until our queues are empty, to probe the round-trip time.
    Draining,
    /// Until the pong it only fills the link: all of it at once would be a burst.
    Refilling,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Shortest round-trip time of this connection.
    pub(super) round_trip: Option<Duration>,
    /// The round-trip time lately, without our own queues, and when it was last probed. On Wi-Fi it is several times the shortest.
    recent: (Duration, Duration),
    phase: Phase,
    /// Highest delivery rate lately, in bytes a second, and when it was seen.
    rate: (f64, Duration),
}

impl Window {
    /// Records the `time` of a ping. `is_clear`: neither it nor its pong has waited behind data.
    pub(super) fn add_round_trip(&mut self, time: Duration, is_clear: bool) {
        if self.phase == Phase::Refilling {
            self.phase = Phase::Cruising;
        }
        if is_clear || self.round_trip.is_none() || time < self.recent.0 {
            self.recent.0 = time;
        }
        self.round_trip = Some(self.round_trip.map_or(time, |least| least.min(time)));
    }

    /// Whether the link takes so many bytes `in_flight` without a queue.
    pub(super) fn is_clear(&self, in_flight: u64) -> bool {
        in_flight <= self.drained_bytes() as u64
    }

    /// Returns whether a ping is to probe the round-trip time `now`, with so many bytes `in_flight`.
    pub(super) fn takes_probe(&mut self, in_flight: u64, now: Duration) -> bool {
        let (time, probed) = self.recent;
        if now > probed + TERM_MIN.max(time.saturating_mul(TERM_ROUND_TRIPS)) {
            self.phase = Phase::Draining;
        }
        let is_due = self.phase == Phase::Draining && self.is_clear(in_flight);
        if is_due {
            (self.phase, self.recent.1) = (Phase::Refilling, now);
        }
        is_due
    }

    /// Records that so many `bytes` were acknowledged in the `time` until `now`.
    pub(super) fn add_delivery(&mut self, bytes: u64, time: Duration, now: Duration) {
        let rate = bytes as f64 / time.as_secs_f64().max(1e-6);
        // Less than a window says nothing about the link.
        if rate > self.rate.0 || now > self.rate.1 + EPOCH && bytes >= BYTES_MIN as u64 / 2 {
            self.rate = (rate, now);
        }
    }

    fn product(&self) -> f64 {
        self.rate.0 * self.recent.0.as_secs_f64()
    }

    /// Less than the product, so that one which was taken too high shrinks with each probe.
    fn drained_bytes(&self) -> usize {
        ((0.75 * self.product()) as usize).clamp(BYTES_MIN / 2, BYTES_MAX / 2)
    }

    pub(super) fn bytes(&self) -> usize {
        let gain = match self.phase {
            Phase::Draining => return self.drained_bytes(),
            Phase::Refilling => 1.0,
            Phase::Cruising => 2.0,
        };
        ((gain * self.product()) as usize)
            .saturating_add(BYTES_MIN)
            .min(BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends at full speed over a link of 25 MB/s for two seconds from `now` on. Returns the last window, in products of the link.
    fn send(window: &mut Window, now: &mut Duration, base: Duration) -> f64 {
        const RATE: f64 = 25e6;
        let delay = |in_flight: usize| base.max(Duration::from_secs_f64(in_flight as f64 / RATE));
        let (end, mut last) = (*now + Duration::from_secs(2), 0);
        while *now < end {
            let bytes = window.bytes();
            *now += delay(bytes);
            window.add_delivery(bytes as u64, delay(bytes), *now);
            if window.phase == Phase::Cruising {
                last = bytes;
            }
            let is_probe = window.takes_probe(bytes as u64, *now);
            window.add_round_trip(delay(bytes), is_probe);
        }
        (last - BYTES_MIN) as f64 / (RATE * base.as_secs_f64())
    }

    #[test]
    fn the_window_follows_the_round_trip_time_but_not_its_own_queue() {
        let (mut window, mut now) = (Window::default(), Duration::ZERO);
        for milliseconds in [3, 24, 24, 24, 6, 6] {
            let products = send(&mut window, &mut now, Duration::from_millis(milliseconds));
            assert!(
                (1.9..2.1).contains(&products),
                "{products} at {milliseconds} ms"
            );
        }
    }
}
