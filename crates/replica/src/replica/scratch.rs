//! Private directories that a job has made for itself. Test suites make hundreds of fsyncs there, each a round trip.
//!
//! So such an fsync returns at once, as a *promise*. All that leaves the container afterwards waits until home has kept
//! it, so nobody can tell the difference. That is known as external synchrony.

use super::Replica;
use crate::log::Entry;
use crate::messages::{Change, Seq};
use crate::name::NodeId;

/// The mode that mkdtemp(3) gives.
const PRIVATE: u16 = 0o700;

impl Replica {
    /// Whether a file is such a directory, or lies below one.
    pub(super) fn is_scratch(&self, id: NodeId) -> bool {
        let is_private = |id: NodeId| {
            let is_it = |node: &crate::node::Node| {
                node.directory.is_some() && node.has_own_ino && node.attr.mode & 0o777 == PRIVATE
            };
            self.node(id).is_ok_and(is_it)
        };
        is_private(id) || self.places_upwards(id).any(|place| is_private(place.dir))
    }

    /// Logs an fsync as a promise. `false`: it has to wait for home.
    pub fn promise_sync(&mut self, id: NodeId) -> bool {
        let is_own = self
            .node(id)
            .is_ok_and(|node| node.has_own_ino && node.attr.nlink > 0);
        let is_promised = is_own && !self.has_failures() && self.is_scratch(id);
        if is_promised {
            self.log.push(Entry::Change(Change::PromisedSync(id)));
            self.promised = self.barrier();
            self.urgent = self.promised;
        }
        is_promised
    }

    /// Returns the entry that home has to apply before anything leaves the container.
    pub fn promised(&self) -> Seq {
        self.promised
    }
}
