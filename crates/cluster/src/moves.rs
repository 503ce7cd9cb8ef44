//! Drives the [policy of moves](crate::migration) for the processes of one home, round by round: for a node daemon, and for a
//! private cluster with limits on memory. The caller samples processes and nodes, and carries out the orders.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::Rng;

use crate::link::Links;
use crate::load::{Known, NodeId};
use crate::memory_in_transit::{Footprints, Seen};
use crate::migration::{Order, Running, Step, leave};
use crate::settings::Settings;

/// A move that has been ordered, and whose outcome is not known yet.
#[derive(Debug, Clone, Copy)]
pub struct Flight<T> {
    /// The node that the process leaves.
    pub from: NodeId,
    /// Its next one.
    pub to: NodeId,
    /// What the caller notes about the move.
    pub note: T,
}

/// The nodes as the processes of one of them see them. Memory in transit must have been [counted](Moves::expect).
pub struct View<'a> {
    /// Their own node.
    pub here: Known,
    /// The nodes to which they could go.
    pub others: &'a [Known],
    /// Links between homes and hosts.
    pub links: &'a dyn Links,
    /// Number of nodes in the cluster, known or not.
    pub nodes: usize,
    /// Present time.
    pub now: Duration,
}

/// The moves that are under way, and the memory that they carry.
#[derive(Debug)]
pub struct Moves<T> {
    prints: Footprints,
    flights: BTreeMap<u64, Flight<T>>,
    last_round: Duration,
}

impl<T> Default for Moves<T> {
    fn default() -> Self {
        Moves {
            prints: Footprints::default(),
            flights: BTreeMap::new(),
            last_round: Duration::ZERO,
        }
    }
}

impl<T> Moves<T> {
    /// Takes in one sample of a process.
    pub fn see(&mut self, process: u64, seen: Seen, now: Duration) {
        self.prints.see(process, seen, now);
    }

    /// Returns what is known about the memory of the processes.
    pub fn footprints(&self) -> &Footprints {
        &self.prints
    }

    /// Ends a round of samples, and tells the `settings` how fast memory moves. Returns the time since the last round.
    pub fn end_round(
        &mut self,
        lives: impl Fn(u64) -> bool,
        settings: &mut Settings,
        now: Duration,
    ) -> Duration {
        self.prints.looked(lives, now);
        settings.follows(self.prints.pace());
        now.saturating_sub(std::mem::replace(&mut self.last_round, now))
    }

    /// Counts the memory in transit to a node as if it had arrived. Do this anew after each order.
    pub fn expect(&self, known: &mut Known, settings: &Settings) {
        self.prints.expect(known, settings);
    }

    /// Decides which of the `processes` of one node leave it.
    pub fn decide(
        &self,
        view: &View<'_>,
        processes: &[Running<'_>],
        settings: &Settings,
        random: &mut impl Rng,
    ) -> Vec<Order> {
        let here = &view.here.load;
        let leaving = self.flights().filter(|flight| flight.from == here.node);
        let step = Step {
            here,
            processes,
            known: view.others,
            links: view.links,
            nodes: view.nodes,
            in_flight: &Vec::from_iter(leaving.map(|flight| flight.to)),
            leaving: self.prints.leaving(here.node, view.here.taken),
            now: view.now,
        };
        leave(&step, settings, random)
    }

    /// Records that an order is carried out.
    pub fn depart(&mut self, process: u64, flight: Flight<T>, now: Duration) {
        self.prints.leaves(process, flight.to, now);
        self.flights.insert(process, flight);
    }

    /// Records the outcome of an order, and returns its flight.
    pub fn land(&mut self, process: u64, has_moved: bool) -> Option<Flight<T>> {
        if !has_moved {
            self.prints.stays(process);
        }
        self.flights.remove(&process)
    }

    /// Returns the move of a process, if one is under way.
    pub fn flight(&self, process: u64) -> Option<&Flight<T>> {
        self.flights.get(&process)
    }

    /// Returns all moves that are under way.
    pub fn flights(&self) -> impl Iterator<Item = &Flight<T>> {
        self.flights.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Load;

    const MIB: u64 = 1 << 20;

    /// Two nodes that are short in the same round do not both count on the room of a third.
    #[test]
    fn room_is_taken_from_an_order_until_that_fails() {
        let (from, to, now) = (NodeId(2), NodeId(3), Duration::from_secs(1));
        let free = |moves: &Moves<()>| {
            let mut known = Known {
                load: Load::idle(to, 400 * MIB),
                taken: now,
            };
            moves.expect(&mut known, &Settings::default());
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
        moves.depart(7, Flight { from, to, note: () }, now);
        assert_eq!(free(&moves), 100 * MIB);
        assert!(moves.land(7, false).is_some());
        assert_eq!(free(&moves), 400 * MIB);
    }
}
