//! How many bytes that nobody waits for may be under way: enough to fill the link, and so few that a request passes them soon. Pure.

use std::time::Duration;

const BYTES_MIN: u64 = 512 << 10;
const BYTES_MAX: u64 = 32 << 20;
/// The delay that scheduling alone may cause.
const JITTER: Duration = Duration::from_millis(5);

/// It grows while answers come within two of the shortest round trip, and shrinks otherwise.
#[derive(Debug)]
pub(crate) struct Window {
    bytes: u64,
    in_flight: u64,
    round_trip: Duration,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            bytes: BYTES_MIN,
            in_flight: 0,
            round_trip: Duration::MAX,
        }
    }
}

impl Window {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn has_room(&self) -> bool {
        self.in_flight < self.bytes
    }

    pub(crate) fn begin(&mut self, bytes: u64) {
        self.in_flight += bytes;
    }

    /// Records that so many `bytes` have been answered after this `time`.
    pub(crate) fn end(&mut self, bytes: u64, time: Duration) {
        self.round_trip = self.round_trip.min(time);
        let was_used = self.in_flight >= self.bytes / 2;
        self.in_flight -= bytes;
        self.bytes = match time <= 2 * self.round_trip + JITTER {
            true if was_used => self.bytes + bytes,
            true => self.bytes,
            false => self.bytes.saturating_sub(bytes / 2),
        }
        .clamp(BYTES_MIN, BYTES_MAX);
    }
}

#[test]
fn it_settles_near_what_fills_the_link() {
    const PIECE: u64 = 128 << 10;
    // Bytes a second, and the round trip in seconds.
    for (rate, round_trip) in [(25e6, 0.08), (125e6, 0.01), (1e9, 0.002)] {
        let (mut window, mut sent) = (Window::default(), std::collections::VecDeque::new());
        let (mut now, mut link_is_free) = (0.0, 0.0);
        for _ in 0..5000 {
            while window.has_room() {
                window.begin(PIECE);
                link_is_free = f64::max(link_is_free, now) + PIECE as f64 / rate;
                sent.push_back((now, link_is_free + round_trip));
            }
            let (began, answered) = sent.pop_front().unwrap();
            now = answered;
            window.end(PIECE, Duration::from_secs_f64(now - began));
        }
        assert!((5000 * PIECE) as f64 / now > 0.9 * rate, "{window:?}");
        assert!(
            (window.bytes as f64) < rate * (4.0 * round_trip + 0.01),
            "{window:?}"
        );
    }
}
