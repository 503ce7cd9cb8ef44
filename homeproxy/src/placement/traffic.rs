//! Counts the traffic of each guest, from which the node daemon learns what distance costs its program.

use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::Mutex;

use cluster::link::Traffic;
use protocol::Kind;
use sys::thread::lock;

use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};

/// Requests after which a lane's bytes are counted, which takes a system call. Young lanes are counted each time.
const COUNT_EVERY: u64 = 16;
/// Most misses that are taken for those of a cold cache. A program with more may look up other paths each time.
const SPARED_MAX: u32 = 200;

/// Traffic of one program on one host.
#[derive(Debug, Default)]
pub(crate) struct GuestTraffic(Mutex<Totals>);

/// What a [`GuestTraffic`] has counted.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub(crate) struct Totals {
    pub(crate) traffic: Traffic,
    /// Round trips for lookups that the host's cache has missed.
    misses: u32,
}

impl Totals {
    /// Returns the traffic that is to be expected of the next run, whose history spares it the first misses.
    pub(crate) fn recurring(&self) -> Traffic {
        Traffic {
            round_trips: (self.traffic.round_trips - f64::from(self.misses.min(SPARED_MAX)))
                .max(0.0),
            ..self.traffic
        }
    }
}

impl GuestTraffic {
    /// Counts content of files that has gone to the host and come from it.
    pub(crate) fn add_bytes(&self, outbound: u64, inbound: u64) {
        let traffic = &mut lock(&self.0).traffic;
        traffic.outbound += outbound as f64;
        traffic.inbound += inbound as f64;
    }

    /// Counts a lookup that has asked for delegations.
    pub(crate) fn add_miss(&self) {
        let misses = &mut lock(&self.0).misses;
        *misses = misses.saturating_add(1);
    }

    pub(crate) fn totals(&self) -> Totals {
        *lock(&self.0)
    }
}

/// Counts for the guests that use one lane.
#[derive(Debug, Default)]
pub(crate) struct LaneCounter {
    /// Bytes written to the lane and received from it at the last count; `None`: those since then are no guest's.
    counted: Option<(u64, u64)>,
    requests: u64,
}

impl LaneCounter {
    /// Records that a guest's request of this kind has arrived. `stream` returns the lane's TCP connection.
    pub(crate) fn request<S: AsRef<TcpStream>>(
        &mut self,
        kind: Kind,
        guest: &GuestTraffic,
        stream: impl FnOnce() -> S,
    ) {
        let mut totals = lock(&guest.0);
        // Files, images and memory are charged when a program starts or moves.
        if matches!(
            kind,
            Kind::FetchFile | Kind::FetchImage | Kind::Return | Kind::Exec
        ) {
            self.counted = None;
            return;
        }
        totals.traffic.round_trips += 1.0;
        self.requests += 1;
        let is_due = totals.traffic.round_trips < COUNT_EVERY as f64
            || self.requests.is_multiple_of(COUNT_EVERY);
        if (is_due || self.counted.is_none())
            && let Ok(now) = sys::tcp::carried(stream().as_ref().as_fd())
            && let Some((sent, received)) = self.counted.replace((now.sent, now.received))
        {
            // A lane that continues on another connection counts from zero.
            totals.traffic.outbound += now.sent.saturating_sub(sent) as f64;
            totals.traffic.inbound += now.received.saturating_sub(received) as f64;
        }
    }
}

impl Part for GuestTraffic {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;
}

impl Deputy {
    /// Traffic of its present program on its present host.
    pub(crate) fn traffic(&self) -> &GuestTraffic {
        self.parts.get()
    }
}
