//! How far content is requested ahead of a sequential reader: eight times what it has read so far, and at most twice what it
//! reads in a round trip, as TCP sizes its receive buffer. So the window stops at twice RTT × bandwidth.

use std::ops::Range;
use std::time::Duration;

use crate::messages::WINDOW_MAX;

/// Least window of a reader that has read as much.
const WINDOW_MIN: u64 = 1 << 20;

/// The reads of one open file.
#[derive(Debug, Default)]
pub(super) struct Readahead {
    /// Bytes that were read in a row.
    run: Range<u64>,
    window: u64,
    /// Start of the current sample, and the bytes read in it.
    since: Duration,
    sampled: u64,
}

impl Readahead {
    /// Counts a read.
    pub(super) fn count(&mut self, read: &Range<u64>, now: Duration, rtt: Duration) {
        if read.start != self.run.end || self.run.is_empty() {
            let run = read.start..read.start;
            *self = Readahead {
                run,
                since: now,
                ..Readahead::default()
            };
        }
        self.run.end = read.end;
        self.sampled += read.end - read.start;
        let elapsed = now.saturating_sub(self.since);
        if elapsed > rtt {
            self.window = (2.0 * self.sampled as f64 * rtt.div_duration_f64(elapsed)) as u64;
            (self.since, self.sampled) = (now, 0);
        }
    }

    /// Returns how many bytes behind a read at `offset` are worth requesting.
    pub(super) fn window(&self, offset: u64) -> u64 {
        let run = if offset == self.run.end {
            offset - self.run.start
        } else {
            0
        };
        self.window
            .clamp(WINDOW_MIN, WINDOW_MAX)
            .min(run.saturating_mul(8))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_link_and_closes_at_a_seek() {
        const MIB: u64 = 1 << 20;
        let (mut now, rtt) = (Duration::ZERO, Duration::from_millis(20));
        let (mut reads, mut at) = (Readahead::default(), 0);
        // What the link carries in a round trip, and the window that it leads to.
        for (carried, expected) in [(MIB / 4, 1), (5 * MIB / 2, 5), (u64::MAX, 32), (MIB, 2)] {
            for _ in 0..8 {
                now += rtt + Duration::from_micros(1);
                let read = at..at + reads.window(at).clamp(4096, carried);
                reads.count(&read, now, rtt);
                at = read.end;
            }
            assert_eq!(reads.window(at).div_ceil(MIB), expected);
        }
        assert_eq!(reads.window(at + 1), 0);
    }
}
