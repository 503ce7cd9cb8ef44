//! Invalidates what hosts have cached of files, before a guest can learn that a file has changed.
//!
//! The kernel queues its report of a change before the changing call returns. So a check of those queues before each
//! message that a guest can see finds every change of which that message could tell.

use std::sync::Arc;

use super::leases::Leases;
use super::path_cache::PathCache;
use crate::hosts::Host;

/// The caches of a job.
pub(crate) struct Changes {
    pub(crate) paths: Arc<PathCache>,
    pub(crate) leases: Arc<Leases>,
}

impl Changes {
    /// Has `host` invalidate what has changed, before it receives the next message on its control lane.
    pub(crate) fn tell(&self, host: &Host) {
        self.leases.recall_changed();
        self.paths.tell(host);
    }

    /// Prepares for an answer on the lane of a thread. Returns the generation of the path cache that must precede it.
    pub(crate) fn before_answer(&self) -> u64 {
        self.leases.recall_changed();
        self.leases.await_recalled();
        self.paths.close_retired()
    }

    /// Closes all files that are open for the caches, and waits for it.
    pub(crate) fn close_all(&self) {
        self.leases.recall_all();
        self.paths.invalidate();
        self.before_answer();
    }
}
