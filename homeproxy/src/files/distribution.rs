//! From whom a host fetches a mapped file. The hosts that ask for one form a binary tree, and home sends it only to the root.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use protocol::messages::file_parts::Ticket;
use sys::thread::lock;

use crate::hosts::Host;

/// Most files that are remembered.
const FILES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct Distribution {
    /// For each digest the hosts that have asked, in that order. Each passes on what it has received.
    askers: Mutex<HashMap<[u8; 32], Vec<Arc<Host>>>>,
    pub(crate) copies: super::copies::Copies,
}

impl Distribution {
    /// Returns the peer for `host`, which may have the file with this `digest`. `None`: home sends it.
    pub(super) fn peer_for(&self, host: &Arc<Host>, digest: &[u8; 32]) -> Option<Ticket> {
        let mut all = lock(&self.askers);
        if all.len() >= FILES_MAX {
            all.clear();
        }
        let hosts = all.entry(*digest).or_default();
        hosts.retain(|other| !other.is_lost());
        let place = hosts
            .iter()
            .position(|other| Arc::ptr_eq(other, host))
            .unwrap_or_else(|| {
                hosts.push(Arc::clone(host));
                hosts.len() - 1
            });
        let parent = &hosts[place.checked_sub(1)? / 2];
        Some(Ticket::new(&parent.name, &parent.secret, digest))
    }
}
