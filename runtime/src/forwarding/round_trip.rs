//! The round-trip time (RTT) to home, which lifetimes and windows follow. A runtime serves one job, so it has one home.

use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Longest RTT that is followed.
const RTT_MAX: Duration = Duration::from_millis(200);

static MICROS: AtomicU64 = AtomicU64::new(0);

/// Takes the RTT from the socket of a lane.
pub(crate) fn measure(socket: impl AsFd) {
    if let Ok(rtt) = sys::tcp::min_round_trip(socket.as_fd()) {
        MICROS.store(rtt.min(RTT_MAX).as_micros() as u64, Relaxed);
    }
}

/// Returns the RTT.
pub(crate) fn time() -> Duration {
    Duration::from_micros(MICROS.load(Relaxed))
}
