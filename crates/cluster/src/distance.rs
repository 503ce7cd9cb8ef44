//! What distance costs: the time that starting, moving and forwarding take over a link.
//!
//! Each is some CPU time, some round trips, and some bytes.

use crate::link::{Link, Traffic};

/// CPU time of a forwarded call at both ends, beyond that of the call itself, in seconds.
const CALL: f64 = 100e-6;
/// CPU time of starting a program on a host, in seconds.
pub const START: f64 = 0.012;
/// CPU time that home spends on a process that runs elsewhere, in seconds: on its start, its end and its files.
const SERVING: f64 = 0.02;
/// Share of a call's CPU time that is spent at home.
const AT_HOME: f64 = 0.5;
/// CPU time of starting a job's runtime on a host, in seconds.
pub const RUNTIME: f64 = 0.015;
/// CPU time of a move without its memory, in seconds.
const MOVE: f64 = 0.01;
/// Most bytes a second that two cores encrypt, copy and put in place.
pub const THROUGHPUT_MAX: f64 = 450e6;
/// Bytes a second that one core reads from another process and hashes.
const COMPARISON_RATE: f64 = 1e9;
/// Bytes a second that one core reads and compresses.
const COMPRESSION_RATE: f64 = 200e6;

/// Round trips from an execve at home to the program's first instruction, and from its exit to home.
pub const START_ROUND_TRIPS: f64 = 3.0;
/// Round trips until a job's runtime on a host is ready.
pub const RUNTIME_ROUND_TRIPS: f64 = 12.0;
/// Round trips until a process runs at full speed again after a move.
pub const MOVE_ROUND_TRIPS: f64 = 10.0;
/// Round trips that a program with many files needs beyond its usual ones, until its host has cached what it looks up.
const COLD_ROUND_TRIPS: f64 = 500.0;
/// Longest time for those that is tolerated, in seconds.
const COLD_SECONDS_MAX: f64 = 1.5;
/// Bytes of the image of a program that has just been executed.
const START_BYTES: f64 = 50e3;

/// The way between a guest and its deputy. Home's load is no part of it: a guest that a busy home makes wait would be
/// worse off there.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Distance {
    link: Link,
}

impl Distance {
    /// The distance over `link`.
    pub fn new(link: Link) -> Distance {
        Distance {
            link: Link {
                outbound: link.outbound.min(THROUGHPUT_MAX),
                inbound: link.inbound.min(THROUGHPUT_MAX),
                ..link
            },
        }
    }

    /// The distance for memory of which compression spares this `share`.
    pub(crate) fn compressing(self, share: f64) -> Distance {
        let faster = |rate: f64| (rate / (1.0 - share)).min(COMPRESSION_RATE).max(rate);
        Distance::new(Link {
            outbound: faster(self.link.outbound),
            inbound: faster(self.link.inbound),
            ..self.link
        })
    }

    /// Round-trip time of the link in seconds.
    pub fn round_trip(&self) -> f64 {
        self.link.round_trip
    }

    /// Seconds for which a guest waits for this traffic.
    pub fn waiting(&self, traffic: &Traffic) -> f64 {
        traffic.round_trips * (self.link.round_trip + CALL)
            + traffic.outbound / self.link.outbound
            + traffic.inbound / self.link.inbound
    }

    /// Seconds for which this traffic fills the busier direction of the link.
    pub fn transferring(&self, traffic: &Traffic) -> f64 {
        (traffic.outbound / self.link.outbound).max(traffic.inbound / self.link.inbound)
    }

    /// Seconds that it takes to start a program on the host.
    pub fn starting(&self) -> f64 {
        START + self.sending(START_ROUND_TRIPS, START_BYTES)
    }

    /// Seconds that it takes to start a job's runtime on the host.
    pub fn starting_runtime(&self) -> f64 {
        RUNTIME + self.sending(RUNTIME_ROUND_TRIPS, 0.0)
    }

    /// Round trips that a guest may spend on filling its host's caches.
    pub fn cold_round_trips(&self) -> f64 {
        COLD_ROUND_TRIPS.min(COLD_SECONDS_MAX / self.link.round_trip)
    }

    /// Whether a program with many files needs more than those.
    pub fn fills_caches_slowly(&self) -> bool {
        self.cold_round_trips() < COLD_ROUND_TRIPS
    }

    /// Seconds that it takes to copy so many bytes of mapped files to the host.
    pub fn copying(&self, bytes: f64) -> f64 {
        self.sending(0.0, bytes)
    }

    fn sending(&self, round_trips: f64, bytes: f64) -> f64 {
        round_trips * self.link.round_trip + bytes / self.link.outbound
    }
}

/// CPU time in seconds that home spends on giving a host so many `bytes` of code.
pub(crate) fn serving_code(bytes: u64) -> f64 {
    bytes as f64 / COMPRESSION_RATE
}

/// CPU time in seconds that home spends on so many `processes` that run elsewhere, and on their `traffic`.
pub fn serving(processes: f64, traffic: &Traffic) -> f64 {
    SERVING * processes
        + traffic.round_trips * CALL * AT_HOME
        + (traffic.outbound + traffic.inbound) / THROUGHPUT_MAX
}

/// Seconds that it takes to move a process with `memory` bytes between two hosts; `None` is home. Memory passes through
/// home, so the slower link limits it.
pub fn moving(memory: u64, from: Option<Distance>, to: Option<Distance>) -> f64 {
    let legs = [
        from.map(|distance| (distance.link.round_trip, distance.link.inbound)),
        to.map(|distance| (distance.link.round_trip, distance.link.outbound)),
    ];
    let legs = legs.iter().flatten();
    let round_trip: f64 = legs.clone().map(|(round_trip, _)| round_trip).sum();
    let rate = legs.map(|(_, rate)| *rate).fold(THROUGHPUT_MAX, f64::min);
    MOVE + MOVE_ROUND_TRIPS * round_trip + memory as f64 / rate
}

/// Seconds that home takes to find so many bytes of a process equal to those of a sibling on its next host.
pub fn comparing(bytes: u64) -> f64 {
    bytes as f64 / COMPARISON_RATE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_direction_of_a_link_counts_for_what_travels_in_it() {
        let distance = Distance::new(Link {
            inbound: 1e6,
            ..Link::new(0.0, 800.0)
        });
        assert_eq!(moving(100_000_000, None, Some(distance)), MOVE + 1.0);
        assert_eq!(moving(100_000_000, Some(distance), None), MOVE + 100.0);
        assert_eq!(
            moving(100_000_000, Some(distance), Some(distance)),
            MOVE + 100.0
        );
        let traffic = Traffic {
            round_trips: 0.0,
            outbound: 1e8,
            inbound: 2e6,
        };
        assert_eq!(distance.waiting(&traffic), 3.0);
    }
}
