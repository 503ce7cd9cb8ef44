//! The congestion window of a link. It keeps the queues in ssh and in sockets short, so that a call does not wait
//! behind a transfer: twice the bandwidth-delay product, as in BBR. Pure.

use std::time::Duration;

/// Bytes that may be in flight on any link.
const BYTES_MIN: usize = 64 << 10;
const BYTES_MAX: usize = 8 << 20;
/// Time for which the highest delivery rate counts.
const EPOCH: Duration = Duration::from_secs(2);
/// Time for which a round-trip time counts: so many round trips, but at least that long.
const TERM_ROUND_TRIPS: u32 = 10;
const TERM_MIN: Duration = Duration::from_millis(200);
/// Bytes of requests that may always be under way: several of the largest, so that the other end never idles.
const REQUESTED_BYTES_MIN: u64 = 512 << 10;
/// A request counts as at least this part of its bytes, however many have been spared lately.
const SHARE_MIN: f64 = 0.125;
/// The delay that scheduling alone may add to an answer.
const JITTER: Duration = Duration::from_micros(2500);

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Cruising,
    /// The window is narrowed until our queues are empty, to probe the round-trip time.
    Draining,
    /// Until the pong it only fills the link: all of it at once would be a burst.
    Refilling,
}

/// The window of a stream whose round-trip time is measured by pings.
#[derive(Debug, Default)]
pub struct Window {
    /// Shortest round-trip time of this connection.
    pub round_trip: Option<Duration>,
    /// The round-trip time lately, without our own queues, and when it was last probed. On Wi-Fi it is several times the shortest.
    recent: (Duration, Duration),
    phase: Phase,
    /// Highest delivery rate lately, in bytes a second, and when it was seen.
    rate: (f64, Duration),
}

impl Window {
    /// Records the `time` of a ping. `is_clear`: neither it nor its pong has waited behind data.
    pub fn add_round_trip(&mut self, time: Duration, is_clear: bool) {
        if self.phase == Phase::Refilling {
            self.phase = Phase::Cruising;
        }
        if is_clear || self.round_trip.is_none() || time < self.recent.0 {
            self.recent.0 = time;
        }
        self.round_trip = Some(self.round_trip.map_or(time, |least| least.min(time)));
    }

    /// Whether the link takes so many bytes `in_flight` without a queue.
    pub fn is_clear(&self, in_flight: u64) -> bool {
        in_flight <= self.drained_bytes() as u64
    }

    /// Returns whether a ping is to probe the round-trip time `now`, with so many bytes `in_flight`.
    pub fn takes_probe(&mut self, in_flight: u64, now: Duration) -> bool {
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
    pub fn add_delivery(&mut self, bytes: u64, time: Duration, now: Duration) {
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

    /// How many bytes may be in flight.
    pub fn bytes(&self) -> usize {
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

/// The window of requests that are each answered. The time of an answer includes the other end's work, so only the
/// shortest counts as the round-trip time.
#[derive(Debug, Default)]
pub struct Requests {
    window: Window,
    in_flight: u64,
    delivered: u64,
    /// The part of the requested bytes that has lately not had to move.
    spared: f64,
}

/// A request that is under way.
#[derive(Debug, Clone, Copy)]
pub struct Sent {
    bytes: u64,
    /// What it counts as in the window.
    expected: u64,
    at: Duration,
    delivered_before: u64,
}

impl Requests {
    /// How many bytes may be in flight.
    pub fn bytes(&self) -> u64 {
        REQUESTED_BYTES_MIN.max(self.window.bytes() as u64)
    }

    /// Whether a request that nobody waits for may be sent.
    pub fn has_room(&self) -> bool {
        self.in_flight < self.bytes()
    }

    /// Whether a quarter of the window is free: enough for requests that share their frames.
    pub fn has_room_for_many(&self) -> bool {
        4 * self.in_flight < 3 * self.bytes()
    }

    /// Records a request that moves so many `bytes`, in either direction.
    pub fn begin(&mut self, bytes: u64, now: Duration) -> Sent {
        let expected = (bytes as f64 * SHARE_MIN.max(1.0 - self.spared)) as u64;
        self.in_flight += expected;
        Sent {
            bytes,
            expected,
            at: now,
            delivered_before: self.delivered,
        }
    }

    /// Records its answer.
    pub fn end(&mut self, sent: Sent, now: Duration) {
        self.end_after(sent, sent.bytes, now);
    }

    /// The same for a request that has turned out to move only so many `bytes`.
    pub fn end_after(&mut self, sent: Sent, bytes: u64, now: Duration) {
        let time = now.saturating_sub(sent.at);
        self.in_flight -= sent.expected;
        let spared = 1.0 - (bytes as f64 / sent.bytes.max(1) as f64).min(1.0);
        self.spared += (spared - self.spared) * (sent.bytes as f64 / self.bytes() as f64).min(1.0);
        self.delivered += bytes;
        self.window.add_round_trip(time + JITTER, false);
        self.window
            .add_delivery(self.delivered - sent.delivered_before, time, now);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[test]
    fn more_is_requested_at_once_while_little_of_it_has_to_move() {
        const PIECE: u64 = 64 << 10;
        let (mut window, mut now) = (Requests::default(), Duration::ZERO);
        // Returns how many requests have fitted into the last of some windows.
        let mut settle = |moved| {
            let mut count = 0;
            for _ in 0..10 {
                let next = || window.has_room().then(|| window.begin(PIECE, now));
                let under_way = Vec::from_iter(std::iter::from_fn(next));
                count = under_way.len();
                // The link carries 1 MB a second.
                now += Duration::from_micros(count as u64 * moved);
                for sent in under_way {
                    window.end_after(sent, moved, now);
                }
            }
            count
        };
        assert_eq!(settle(1 << 10), 64);
        let afterwards = settle(PIECE);
        assert!(afterwards <= 9, "{afterwards}");
    }

    #[test]
    fn requests_settle_near_what_fills_the_link() {
        const PIECE: u64 = 128 << 10;
        // Bytes a second, and the round trip in seconds.
        for (rate, round_trip) in [(25e6, 0.08), (125e6, 0.01), (1e9, 0.002)] {
            let (mut window, mut under_way) = (Requests::default(), VecDeque::new());
            let (mut now, mut link_is_free) = (0.0, 0.0);
            for _ in 0..5000 {
                while window.has_room() {
                    let sent = window.begin(PIECE, Duration::from_secs_f64(now));
                    link_is_free = f64::max(link_is_free, now) + PIECE as f64 / rate;
                    under_way.push_back((sent, link_is_free + round_trip));
                }
                let (sent, answered) = under_way.pop_front().unwrap();
                now = answered;
                window.end(sent, Duration::from_secs_f64(now));
            }
            assert!((5000 * PIECE) as f64 / now > 0.9 * rate, "{window:?}");
            let most = rate * (4.0 * round_trip + 0.01);
            assert!((window.bytes() as f64) < most, "{window:?}");
        }
    }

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
