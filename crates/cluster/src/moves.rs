//! Drives the [evictions](crate::evictions) of the processes of one home, round by round: for a node daemon, and for a
//! private cluster with limits on memory. The caller samples processes and nodes, and carries out the orders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::backoff::Backoff;
use crate::evictions::{Order, Resident, Step, evict};
use crate::link::Links;
use crate::load::{Known, NodeId};
use crate::memory_in_transit::{Footprints, Foresight, Seen};

/// The nodes as the processes of one of them see them. Memory in transit must have been [counted](Moves::expect).
pub struct View<'a> {
    /// Their own node.
    pub here: Known,
    /// The nodes to which they could go.
    pub others: &'a [Known],
    /// Links between homes and hosts.
    pub links: &'a dyn Links,
    /// Present time.
    pub now: Duration,
}

/// The moves that are under way, and the memory that they carry.
#[derive(Debug, Default)]
pub struct Moves {
    prints: Footprints,
    /// The processes whose orders are being carried out, and those that could not move.
    under_way: BTreeSet<u64>,
    backoffs: BTreeMap<u64, Backoff>,
}

impl Moves {
    /// Takes in one sample of a process.
    pub fn see(&mut self, process: u64, seen: Seen, now: Duration) {
        self.prints.see(process, seen, now);
    }

    /// Returns what is known about the memory of the processes.
    pub fn footprints(&self) -> &Footprints {
        &self.prints
    }

    /// Ends a round of samples, and tells the `foresight` how fast memory moves. Returns the time that is expected
    /// until the next round.
    pub fn end_round(
        &mut self,
        lives: impl Fn(u64) -> bool,
        foresight: &mut Foresight,
        now: Duration,
    ) -> Duration {
        self.backoffs.retain(|process, _| lives(*process));
        let interval = self.prints.looked(lives, now);
        foresight.follows(self.prints.pace());
        interval
    }

    /// Counts the memory in transit to a node as if it had arrived. Do this anew after each order.
    pub fn expect(&self, known: &mut Known, foresight: &Foresight) {
        self.prints.expect(known, foresight);
    }

    /// Decides which of the `processes` of one node leave it.
    pub fn decide(
        &self,
        view: &View<'_>,
        processes: &[Resident<'_>],
        foresight: Foresight,
    ) -> Vec<Order> {
        let here = &view.here.load;
        evict(&Step {
            here,
            processes,
            known: view.others,
            links: view.links,
            leaving: self.prints.leaving(here.node, view.here.taken),
            foresight,
            now: view.now,
        })
    }

    /// Whether a process may be ordered to move: it is not under way, and has not failed lately.
    pub fn may_try(&self, process: u64, now: Duration) -> bool {
        !self.is_under_way(process) && self.backoffs.get(&process).is_none_or(|it| it.until <= now)
    }

    /// Records that an order is carried out.
    pub fn depart(&mut self, process: u64, to: NodeId, now: Duration) {
        self.prints.leaves(process, to, now);
        self.under_way.insert(process);
    }

    /// Records the outcome of an order.
    pub fn land(&mut self, process: u64, has_moved: bool, now: Duration) {
        self.under_way.remove(&process);
        if has_moved {
            self.backoffs.remove(&process);
        } else {
            self.prints.stays(process);
            self.backoffs.entry(process).or_default().count_attempt(now);
        }
    }

    /// Whether an order for a process is being carried out.
    pub fn is_under_way(&self, process: u64) -> bool {
        self.under_way.contains(&process)
    }

    /// Returns the number of such orders.
    pub fn under_way(&self) -> usize {
        self.under_way.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evictions::tests::resident;
    use crate::link::Link;
    use crate::load::Load;

    const MIB: u64 = 1 << 20;
    const HERE: NodeId = NodeId(1);
    const THERE: NodeId = NodeId(2);

    /// Ends a round as a daemon does, on a node with 21 GiB free of which a burst takes 400 MiB a second. Returns the
    /// number of orders.
    fn round(moves: &mut Moves, now: Duration) -> usize {
        let mut foresight = Foresight::default();
        foresight.reaction += moves.end_round(|_| true, &mut foresight, now).as_secs_f64();
        let here = Known {
            load: Load {
                memory_free: (21 << 10) * MIB,
                memory_growth: (400 * MIB) as f32,
                ..Load::idle(HERE, (24 << 10) * MIB)
            },
            taken: now - Duration::from_millis(300),
        };
        let there = Known {
            load: Load::idle(THERE, (256 << 10) * MIB),
            taken: now,
        };
        let view = View {
            here,
            others: &[there],
            links: &Link::LOOPBACK,
            now,
        };
        moves.decide(&view, &[resident(10, 1)], foresight).len()
    }

    #[test]
    fn a_pause_of_the_sampler_evicts_nothing_but_samples_that_stay_late_do() {
        let mut moves = Moves::default();
        let mut at = |seconds| round(&mut moves, Duration::from_secs(seconds));
        assert_eq!([1, 2, 62, 63, 123, 124].map(&mut at), [0; 6]);
        let late = [184, 244, 304, 364, 424, 484, 544].map(&mut at);
        assert_eq!(late.last(), Some(&1), "memory would not last for a round");
    }

    #[test]
    fn a_move_that_has_ended_during_a_pause_does_not_seem_slow() {
        let (mut moves, at) = (Moves::default(), Duration::from_secs);
        let seen = |here| Seen {
            here,
            moving: false,
            memory: 60 * MIB,
        };
        moves.see(7, seen(HERE), at(1));
        moves.depart(7, THERE, at(1));
        assert_eq!(round(&mut moves, at(1)), 0);
        moves.see(7, seen(THERE), at(61));
        assert_eq!(round(&mut moves, at(61)), 0);
        assert_eq!(moves.footprints().pace(), None);
    }

    /// Two nodes that are short in the same round do not both count on the room of a third.
    #[test]
    fn room_is_taken_from_an_order_until_that_fails() {
        let (from, to, now) = (NodeId(2), NodeId(3), Duration::from_secs(1));
        let free = |moves: &Moves| {
            let mut known = Known {
                load: Load::idle(to, 400 * MIB),
                taken: now,
            };
            moves.expect(&mut known, &Foresight::default());
            known.load.memory_free
        };
        let mut moves = Moves::default();
        moves.see(
            7,
            Seen {
                here: from,
                moving: false,
                memory: 300 * MIB,
            },
            Duration::ZERO,
        );
        assert_eq!(free(&moves), 400 * MIB);
        moves.depart(7, to, now);
        assert_eq!(free(&moves), 100 * MIB);
        moves.land(7, false, now);
        assert!(!moves.may_try(7, now) && moves.may_try(7, 2 * now));
        assert_eq!(free(&moves), 400 * MIB);
    }
}
