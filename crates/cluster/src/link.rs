//! The network between a home node and a host, and the traffic that a guest causes on it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::load::NodeId;

/// Path from a home node to a host.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Link {
    /// Round-trip time in seconds.
    pub round_trip: f64,
    /// Throughput from home to the host, in bytes a second.
    pub outbound: f64,
    /// Throughput from the host to home, in bytes a second.
    pub inbound: f64,
}

impl Link {
    /// Two nodes on one machine.
    pub const LOOPBACK: Link = Link::new(0.04, 16_000.0);

    /// A link with this round-trip time in milliseconds, and this many Mbit/s each way.
    pub const fn new(milliseconds: f64, mbits: f64) -> Link {
        Link {
            round_trip: milliseconds / 1e3,
            outbound: mbits * 1e6 / 8.0,
            inbound: mbits * 1e6 / 8.0,
        }
    }

    /// Returns this measurement with the round-trip time of an `earlier` one if that is shorter, unless the link has changed since.
    pub(crate) fn or_better(self, earlier: Link) -> Link {
        match has_changed(self.round_trip, earlier.round_trip) {
            true => self,
            false => Link {
                round_trip: self.round_trip.min(earlier.round_trip),
                ..self
            },
        }
    }

    /// Returns the better of each figure.
    pub(crate) fn best_of(self, other: Link) -> Link {
        Link {
            round_trip: self.round_trip.min(other.round_trip),
            outbound: self.outbound.max(other.outbound),
            inbound: self.inbound.max(other.inbound),
        }
    }
}

/// Whether two round-trip times in seconds differ by more than busy nodes explain.
pub(crate) fn has_changed(one: f64, other: f64) -> bool {
    const FACTOR: f64 = 4.0;
    const SECONDS: f64 = 0.005;
    one.max(other) > FACTOR * one.min(other) + SECONDS
}

/// The links of a cluster, as a decision sees them.
pub trait Links: fmt::Debug {
    /// Returns the link that a guest of `home` has on node `host`.
    fn between(&self, home: NodeId, host: NodeId) -> Link;
}

/// All links are like this one.
impl Links for Link {
    fn between(&self, _: NodeId, _: NodeId) -> Link {
        *self
    }
}

/// Traffic between a guest and its home: a total, or a rate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Traffic {
    /// Requests for whose answer the guest waits. Calls that the host answers are not among them.
    pub round_trips: f64,
    /// Bytes from home to the host, without mapped files and memory.
    pub outbound: f64,
    /// Bytes from the host to home, without memory.
    pub inbound: f64,
}

impl Traffic {
    /// Largest plausible value of each figure.
    const MAX: f64 = 1e15;

    /// Round trips without data.
    pub const fn of_round_trips(round_trips: f64) -> Traffic {
        Traffic {
            round_trips,
            outbound: 0.0,
            inbound: 0.0,
        }
    }

    /// Combines two values figure by figure.
    #[must_use]
    pub fn zip(self, other: Traffic, combine: impl Fn(f64, f64) -> f64) -> Traffic {
        Traffic {
            round_trips: combine(self.round_trips, other.round_trips),
            outbound: combine(self.outbound, other.outbound),
            inbound: combine(self.inbound, other.inbound),
        }
    }

    /// Divides all figures by `seconds`.
    #[must_use]
    pub fn per(self, seconds: f64) -> Traffic {
        self.zip(self, |figure, _| figure / seconds)
    }

    /// Multiplies all figures by `seconds`.
    #[must_use]
    pub fn times(self, seconds: f64) -> Traffic {
        self.zip(self, |figure, _| figure * seconds)
    }

    /// Whether a program can have caused this. Jobs report traffic, and may say anything.
    pub fn is_sane(&self) -> bool {
        let figures = [self.round_trips, self.outbound, self.inbound];
        figures
            .iter()
            .all(|figure| (0.0..=Traffic::MAX).contains(figure))
    }
}

impl std::ops::Add for Traffic {
    type Output = Traffic;

    fn add(self, other: Traffic) -> Traffic {
        self.zip(other, |one, other| one + other)
    }
}

/// What a node has measured of its link to another; the units are those of [`Link`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// Round-trip time.
    pub round_trip: Option<f64>,
    /// Throughput to the other node.
    pub outbound: Option<f64>,
    /// Throughput from the other node.
    pub inbound: Option<f64>,
}

impl Measurement {
    /// Returns all figures in words; `None` if nothing has been measured.
    pub fn summary(&self) -> Option<String> {
        let round_trip = self
            .round_trip
            .map(|_| format!("RTT {}", self.round_trip_text()))?;
        Some(match self.outbound.or(self.inbound) {
            Some(_) => format!("{round_trip}, {} Mbit/s", self.throughput_text()),
            None => round_trip,
        })
    }

    /// Returns the round-trip time for a column, such as `2.1ms`; `-` if it is unknown.
    pub fn round_trip_text(&self) -> String {
        match self.round_trip.map(|seconds| seconds * 1e3) {
            None => "-".to_owned(),
            Some(ms @ 10.0..) => format!("{ms:.0}ms"),
            Some(ms @ 1.0..) => format!("{ms:.1}ms"),
            Some(ms) => format!("{ms:.2}ms"),
        }
    }

    /// Returns the throughput out and back in Mbit/s, such as `940/95`; `-` for what is unknown.
    pub fn throughput_text(&self) -> String {
        let text = |rate: Option<f64>| match rate.map(|bytes| bytes * 8.0 / 1e6) {
            None => "-".to_owned(),
            Some(mbits @ 10.0..) => format!("{mbits:.0}"),
            Some(mbits) => format!("{mbits:.1}"),
        };
        match (self.outbound, self.inbound) {
            (None, None) => text(None),
            _ => format!("{}/{}", text(self.outbound), text(self.inbound)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_are_shown_in_milliseconds_and_mbits() {
        let texts = |round_trip, outbound, inbound| {
            let measured = Measurement {
                round_trip,
                outbound,
                inbound,
            };
            format!(
                "{} {}",
                measured.round_trip_text(),
                measured.throughput_text()
            )
        };
        assert_eq!(texts(None, None, None), "- -");
        assert_eq!(texts(Some(0.000_31), Some(125e6), None), "0.31ms 1000/-");
        assert_eq!(
            texts(Some(0.0204), Some(12.5e6), Some(0.25e6)),
            "20ms 100/2.0"
        );
    }
}
