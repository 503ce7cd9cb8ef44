//! Delegations with a term, which home examines again when a host asks. Programs use files in much the same order each time, so
//! one exchange also serves those that were granted next.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use super::{FileSystem, HostId, LISTING_MAX, Server, drop_entries};
use crate::messages::{DATA_MAX, DelegationId, Kind};

/// Time in which home revalidates one file.
const COST: Duration = Duration::from_micros(100);
/// Most files that are revalidated ahead in one exchange.
const AHEAD_MAX: usize = 128;

#[derive(Default)]
pub(super) struct Revalidation {
    /// Number of the stamps of all hosts. What is examined in this round is examined after each of them.
    round: u64,
    /// The round in which each delegation was last examined, and the hosts that know.
    examined: BTreeMap<DelegationId, (u64, Vec<HostId>)>,
    /// The last stamp of each host, and how many files were last revalidated ahead for it.
    hosts: HashMap<HostId, (Duration, usize)>,
    /// The last delegation that was found unchanged.
    pub(super) last: Option<DelegationId>,
}

impl Revalidation {
    pub(super) fn is_empty(&self) -> bool {
        self.examined.is_empty()
    }

    pub(super) fn add(&mut self, id: DelegationId) {
        self.examined.insert(id, (self.round, Vec::new()));
    }

    pub(super) fn remove(&mut self, id: DelegationId) {
        self.examined.remove(&id);
    }

    /// Returns the stamp under which a delegation is valid, unless `host` has been told.
    pub(super) fn take_stamp(&mut self, host: HostId, id: DelegationId) -> Option<Duration> {
        let ((round, told), (stamp, _)) = (self.examined.get_mut(&id)?, self.hosts.get(&host)?);
        (*round == self.round && !told.contains(&host)).then(|| {
            told.push(host);
            *stamp
        })
    }
}

impl<F: FileSystem> Server<F> {
    /// Takes in an [`Op::Stamp`](crate::messages::Op::Stamp).
    pub fn stamp(&mut self, host: HostId, stamp: Duration) {
        self.revalidation.round += 1;
        let (last, ahead) = self.revalidation.hosts.entry(host).or_default();
        (*last, *ahead) = (stamp, *ahead / 4);
    }

    /// Examines a delegation again if it has a term, once in a round, and recalls what has changed.
    pub(super) fn revalidate(&mut self, id: DelegationId) {
        let examined = self.revalidation.examined.get(&id);
        if examined.is_none_or(|(round, _)| *round == self.revalidation.round) {
            return;
        }
        if !self.files.is_unchanged(id) {
            return self.recall(id);
        }
        if let Some(inode) = self.inode(id).cloned() {
            let attrs = inode.attrs.and_then(|_| self.files.attrs(id));
            let is_listed_wrongly = matches!(&inode.kind, Kind::Directory(Some(listing)) if self.files.list(id, LISTING_MAX).as_ref() != Some(listing));
            if is_listed_wrongly {
                self.replace(id, drop_entries);
            } else if attrs != inode.attrs {
                self.replace(id, |inode| inode.attrs = attrs);
            }
        }
        self.revalidation.add(id);
        self.revalidation.last = Some(id);
    }

    /// Revalidates the successors of delegation `last`: at first for about one `rtt`, then twice as many each time.
    pub(super) fn revalidate_after(&mut self, host: HostId, last: DelegationId, rtt: Duration) {
        let Some((_, count)) = self.revalidation.hosts.get_mut(&host) else {
            return;
        };
        *count = (2 * *count)
            .max(rtt.div_duration_f64(COST) as usize)
            .clamp(2, AHEAD_MAX);
        let next = self.revalidation.examined.range(last + 1..).take(*count);
        for id in Vec::from_iter(next.map(|(id, _)| *id)) {
            // The open of a large file is forwarded anyway.
            let is_large = self.inode(id).is_some_and(
                |inode| matches!(inode.kind, Kind::File { size, .. } if size > DATA_MAX),
            );
            if self.is_held_by(host, id) && !is_large {
                self.revalidate(id);
                self.send(host, id);
            }
        }
    }
}
