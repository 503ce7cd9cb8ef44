//! The congestion window of a tunnel. It keeps the queues in ssh and its socket short, so that a call does not wait
//! behind a transfer: twice the bandwidth-delay product, as in BBR.

use std::time::Duration;

/// Bytes that may be in flight on any link.
const BYTES_MIN: usize = 64 << 10;
const BYTES_MAX: usize = 8 << 20;
/// Time for which the highest delivery rate counts.
const EPOCH: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Shortest round-trip time of this connection.
    pub(super) round_trip: Option<Duration>,
    /// Highest delivery rate lately, in bytes a second, and when it was seen.
    rate: (f64, Duration),
}

impl Window {
    pub(super) fn add_round_trip(&mut self, time: Duration) {
        self.round_trip = Some(self.round_trip.map_or(time, |least| least.min(time)));
    }

    /// Records that so many `bytes` were acknowledged in the `time` until `now`.
    pub(super) fn add_delivery(&mut self, bytes: u64, time: Duration, now: Duration) {
        let rate = bytes as f64 / time.as_secs_f64().max(1e-6);
        // Less than a window says nothing about the link.
        if rate > self.rate.0 || now > self.rate.1 + EPOCH && bytes >= BYTES_MIN as u64 / 2 {
            self.rate = (rate, now);
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let product = self.rate.0 * self.round_trip.unwrap_or_default().as_secs_f64();
        ((2.0 * product) as usize)
            .saturating_add(BYTES_MIN)
            .min(BYTES_MAX)
    }
}
