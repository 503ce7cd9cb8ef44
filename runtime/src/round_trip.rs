//! The round-trip time (RTT) to home, which lifetimes and windows follow. A runtime serves one job, so it has one home.

use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Longest RTT that is followed.
const RTT_MAX: Duration = Duration::from_millis(200);
/// RTT from which round trips cost more than the CPU time of a handshake.
const RTT_LONG: Duration = Duration::from_micros(500);

static MICROS: AtomicU64 = AtomicU64::new(0);

/// That of the ssh connection, if lanes may pass through one: then the kernel sees only the way to the tunnel.
pub(crate) static TUNNEL: OnceLock<Duration> = OnceLock::new();

/// Returns the shortest RTT of a lane with this socket.
pub(crate) fn of(socket: impl AsFd) -> Duration {
    let own = sys::tcp::min_round_trip(socket.as_fd()).unwrap_or_default();
    own.max(TUNNEL.get().copied().unwrap_or_default())
}

/// Takes the RTT from the socket of a lane.
pub(crate) fn measure(socket: impl AsFd) {
    MICROS.store(of(socket).min(RTT_MAX).as_micros() as u64, Relaxed);
}

/// Returns the RTT.
pub(crate) fn time() -> Duration {
    Duration::from_micros(MICROS.load(Relaxed))
}

/// Whether lanes are worth being kept ready.
pub(crate) fn is_long() -> bool {
    time() >= RTT_LONG
}
