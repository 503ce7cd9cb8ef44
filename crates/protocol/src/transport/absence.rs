//! Silence that is this node's own doing: it has slept, or has lost its address, as a laptop does. Then the other end
//! gets time to find it again.

use std::io::ErrorKind;
use std::net::{TcpStream, UdpSocket};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};

/// Time for joining a network, and for the other node to hear of a new address.
pub const RETURN_WITHIN: Duration = Duration::from_secs(300);
/// Shortest sleep that is told from the time between reading two clocks.
const SLEEP_MIN: Duration = Duration::from_secs(1);

/// How long this machine had slept at the last look, and when that was first seen to have grown.
static SLEPT: Mutex<Option<(Duration, Option<Instant>)>> = Mutex::new(None);

/// Whether this machine has woken lately. The first call only takes note.
pub(crate) fn has_woken() -> bool {
    let read = |clock| clock_gettime(clock).map(Duration::from).unwrap_or_default();
    let slept = read(ClockId::CLOCK_BOOTTIME).abs_diff(read(ClockId::CLOCK_MONOTONIC));
    let mut last = SLEPT.lock().unwrap_or_else(PoisonError::into_inner);
    let (before, woken) = last.get_or_insert((slept, None));
    if std::mem::replace(before, slept).abs_diff(slept) >= SLEEP_MIN {
        *woken = Some(Instant::now());
    }
    woken.is_some_and(|woken| woken.elapsed() < RETURN_WITHIN)
}

/// Whether a `silence` on `stream` may be due to this node.
pub fn excuses(stream: &TcpStream, silence: Duration) -> bool {
    let has_lost_address = stream.local_addr().is_ok_and(|mut own| {
        own.set_port(0);
        UdpSocket::bind(own).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
    });
    has_woken() || has_lost_address && silence < RETURN_WITHIN
}
