//! The link to the host.

use std::time::{Duration, Instant};

use protocol::contact::REPORTED_AFTER;

#[derive(Default)]
pub(crate) struct Link {
    /// Since when the host is silent, and how long it is waited for, if the user is to know that.
    pub(crate) silence: Option<(Instant, Duration)>,
    /// When its last message has come.
    pub(crate) heard: Option<Instant>,
    /// A line for the user while a new login waits for approval.
    pub(crate) approval: Option<String>,
    /// Why the host is gone.
    pub(crate) lost: Option<String>,
    /// The requests that calls have waited for.
    pub(crate) round_trips: u64,
    /// The chunk that a call has last waited for.
    pub(crate) awaited: Option<(replica::NodeId, u64)>,
    /// The checks of trees that the host has asked for.
    pub(crate) awaited_checks: u64,
}

impl Link {
    /// Counts a request that a call waits for: for a `chunk`, or else for a listing.
    pub(crate) fn note_wait(&mut self, chunk: Option<(replica::NodeId, u64)>) {
        (self.round_trips, self.awaited) = (self.round_trips + 1, chunk);
    }

    /// Whether the link is out, or the host has left a ping of this `time` unanswered for too long.
    pub(crate) fn is_silent_since(&self, time: Instant) -> bool {
        self.silence.is_some() || self.heard < Some(time) && time.elapsed() >= REPORTED_AFTER
    }
}
