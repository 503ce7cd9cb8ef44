//! Trees in which home has yet to look for changes, although a job has started. No call gets past the top of such a
//! tree: the kernel needs that directory's attributes for each path through it.

use foldhash::HashSet;

use super::{Effect, Replica};
use crate::name::NodeId;

#[derive(Debug, Default)]
pub(super) struct Checks {
    /// Counts the starts of jobs. A check serves only the jobs that have started before it.
    round: u64,
    unchecked: HashSet<NodeId>,
}

impl Replica {
    pub(super) fn is_unchecked(&self, id: NodeId) -> bool {
        self.checks.unchecked.contains(&id)
    }

    pub(super) fn begin_checks(&mut self, round: u64, tops: Vec<NodeId>) {
        self.checks = Checks {
            round,
            unchecked: HashSet::default(),
        };
        tops.into_iter().for_each(|top| self.await_check(top));
    }

    fn await_check(&mut self, top: NodeId) {
        self.checks.unchecked.insert(top);
        let is_shown = self.node(top).is_ok_and(|node| node.lookups > 0);
        self.effects
            .extend(is_shown.then_some(Effect::StaleAttr(top)));
    }

    /// Call this when a directory gets another name. It may take files out of an unchecked tree.
    pub(super) fn note_moved(&mut self, dir: NodeId) {
        if !self.checks.unchecked.is_empty() {
            self.await_check(dir);
        }
    }

    /// Records that the kernel shows what home has found in the tree of `top`, or in all.
    pub fn end_check(&mut self, round: u64, top: Option<NodeId>) {
        match top {
            _ if round != self.checks.round => {}
            Some(top) => _ = self.checks.unchecked.remove(&top),
            None => self.end_checks(),
        }
    }

    pub(super) fn end_checks(&mut self) {
        self.checks.unchecked.clear();
    }

    /// Whether any tree is unchecked.
    pub fn has_unchecked(&self) -> bool {
        !self.checks.unchecked.is_empty()
    }

    /// Returns the unchecked trees that have a file with one of these inode numbers. A process that holds such a file
    /// needs no path through their tops.
    pub fn unchecked_around(&self, inodes: &HashSet<u64>) -> HashSet<NodeId> {
        let upwards =
            |id| std::iter::once(id).chain(self.places_upwards(id).map(|place| place.dir));
        self.shown_as(inodes)
            .flat_map(upwards)
            .filter(|id| self.is_unchecked(*id))
            .collect()
    }
}
