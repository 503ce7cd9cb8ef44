//! How far home may send ahead of a reader: twice what the reader consumes in a round trip, as TCP sizes its receive
//! buffer. So the window doubles as long as it is the limit, and stops at twice RTT × bandwidth.

use std::time::{Duration, Instant};

use protocol::messages::readahead::WINDOW_BYTES_MAX;

const WINDOW_BYTES_MIN: u64 = 1 << 20;

/// The window of one stream.
pub(super) struct Window {
    bytes: u64,
    /// Start of the current sample, and the bytes consumed in it.
    since: Instant,
    consumed: u64,
}

impl Window {
    pub(super) fn new(now: Instant) -> Window {
        Window {
            bytes: WINDOW_BYTES_MIN,
            since: now,
            consumed: 0,
        }
    }

    /// Counts bytes that were `consumed`. Returns the window in bytes.
    pub(super) fn advance(&mut self, consumed: u64, now: Instant, rtt: Duration) -> u64 {
        self.consumed += consumed;
        let elapsed = now.duration_since(self.since);
        if elapsed > rtt {
            let wanted = 2.0 * self.consumed as f64 * rtt.div_duration_f64(elapsed);
            self.bytes = (wanted as u64).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
            (self.since, self.consumed) = (now, 0);
        }
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_link() {
        const MIB: u64 = 1 << 20;
        let (mut now, rtt) = (Instant::now(), Duration::from_millis(20));
        let (mut window, mut bytes) = (Window::new(now), MIB);
        // What the link carries in a round trip, and the window that it leads to.
        for (carried, expected) in [(MIB / 4, 1), (5 * MIB / 2, 5), (u64::MAX, 64), (MIB, 2)] {
            for _ in 0..8 {
                now += rtt + Duration::from_micros(1);
                bytes = window.advance(bytes.min(carried), now, rtt);
            }
            assert_eq!(bytes.div_ceil(MIB), expected);
        }
    }
}
