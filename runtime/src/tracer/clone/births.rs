//! The calls of the clone family that are under way, from home's fork to the first instruction of the child.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::clone::Birth;
use crate::host_tid::HostTid;
use crate::lanes::client::CallLane;
use crate::signals::Sent;

/// Time after which the event of a birth is lost: its parent was killed while it forked.
const EVENT_MAX: Duration = Duration::from_secs(2);
/// Interval at which such births are checked.
const ORPHANS_LOOK: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(in crate::tracer) struct Births {
    /// By the parent.
    under_way: HashMap<HostTid, Birth>,
    /// Lanes for their children, likewise.
    lanes: HashMap<HostTid, CallLane>,
    /// Signals that parents get when their children exist.
    held_back: HashMap<HostTid, Vec<Sent>>,
    /// Children that have not stopped yet, with their parent's call.
    newborn: HashMap<HostTid, Birth>,
    /// Children that have stopped before their parent's event, and since when.
    early: HashMap<HostTid, Instant>,
}

impl Births {
    pub(super) fn begin(&mut self, parent: HostTid, birth: Birth) {
        self.under_way.insert(parent, birth);
    }

    pub(super) fn of(&self, parent: HostTid) -> Option<Birth> {
        self.under_way.get(&parent).copied()
    }

    /// Whether thread `outer` is between the deputy's fork and its own.
    pub(in crate::tracer) fn is_parent(&self, outer: HostTid) -> bool {
        self.under_way.contains_key(&outer)
    }

    pub(super) fn count(&self) -> usize {
        self.under_way.len()
    }

    /// Records the `pid` that home has given to the child of `parent`, and the child's lane.
    pub(super) fn name_child(&mut self, parent: HostTid, pid: i32, lane: Option<CallLane>) {
        self.under_way
            .entry(parent)
            .and_modify(|birth| birth.pid = pid);
        self.lanes.extend(lane.map(|lane| (parent, lane)));
    }

    pub(super) fn take_lane(&mut self, parent: HostTid) -> Option<CallLane> {
        self.lanes.remove(&parent)
    }

    pub(super) fn end(&mut self, parent: HostTid) -> Option<Birth> {
        self.under_way.remove(&parent)
    }

    /// Defers a signal of `parent` until its child exists.
    pub(in crate::tracer) fn hold_back(&mut self, parent: HostTid, sent: Sent) {
        self.held_back.entry(parent).or_default().push(sent);
    }

    pub(super) fn take_held_back(&mut self, parent: HostTid) -> Vec<Sent> {
        self.held_back.remove(&parent).unwrap_or_default()
    }

    /// Records that the kernel has reported `child`. Returns whether that has stopped already.
    pub(super) fn add_newborn(&mut self, child: HostTid, birth: Birth) -> bool {
        self.newborn.insert(child, birth);
        self.early.remove(&child).is_some()
    }

    pub(in crate::tracer) fn is_newborn(&self, outer: HostTid) -> bool {
        self.newborn.contains_key(&outer)
    }

    pub(super) fn take_newborn(&mut self, child: HostTid) -> Option<Birth> {
        self.newborn.remove(&child)
    }

    /// Records the stop of a thread that nobody has reported yet.
    pub(in crate::tracer) fn add_early(&mut self, child: HostTid) {
        self.early.insert(child, Instant::now());
    }

    /// Takes those whose parents will never report them, unless they are `needed` otherwise.
    pub(super) fn take_orphans(&mut self, is_needed: impl Fn(HostTid) -> bool) -> Vec<HostTid> {
        if self.under_way.values().any(|birth| birth.pid != 0) {
            // The event of a parent that gets no CPU may take any time.
            return Vec::new();
        }
        let is_orphan = |child: &HostTid, since: &mut Instant| {
            since.elapsed() >= EVENT_MAX && !is_needed(*child)
        };
        self.early
            .extract_if(is_orphan)
            .map(|(child, _)| child)
            .collect()
    }

    /// Time until that has to be checked again.
    pub(in crate::tracer) fn timeout(&self) -> Option<Duration> {
        (!self.early.is_empty()).then_some(ORPHANS_LOOK)
    }

    /// Forgets a thread that has ended. Returns the call that it was making.
    pub(in crate::tracer) fn forget(&mut self, outer: HostTid) -> Option<Birth> {
        self.lanes.remove(&outer);
        self.held_back.remove(&outer);
        self.newborn.remove(&outer);
        self.early.remove(&outer);
        self.end(outer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_child_that_has_long_been_unreported_is_an_orphan() {
        let [old, needed, young] = [1, 2, 3].map(HostTid::from_kernel);
        let mut births = Births::default();
        births
            .early
            .extend([old, needed].map(|child| (child, Instant::now() - EVENT_MAX)));
        births.early.insert(young, Instant::now() + 100 * EVENT_MAX);
        assert_eq!(births.take_orphans(|child| child == needed), [old]);
        for child in [needed, young] {
            assert!(births.timeout().is_some());
            births.forget(child);
        }
        assert_eq!(births.timeout(), None);
    }
}
