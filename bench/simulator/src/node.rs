//! A node of the simulated world: what runs there, and its share of cores and memory.

use crate::process::Process;
use crate::scenario::Machine;
use crate::world::Nanos;
use cluster::grants::Ledger;
use cluster::learned::Learned;
use cluster::load::{Damped, MEASURE_EVERY, Shares, shares};
use cluster::tuning::{OWN_PRIORITY, THRASHING};

/// A guest that is expected.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Expected {
    pub(crate) process: u32,
    pub(crate) memory: u64,
}

/// A node.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) machine: Machine,
    pub(crate) alive: bool,
    /// Rises with each failure: events of an earlier life are void.
    pub(crate) life: u32,
    pub(crate) running: Vec<u32>,
    pub(crate) expected: Vec<Expected>,
    /// Processes in transit from here, where their memory still is.
    pub(crate) in_flight: Vec<u32>,
    pub(crate) damped: Damped,
    pub(crate) seq: u64,
    pub(crate) learned: Learned,
    pub(crate) turn: u32,
    pub(crate) ledger: Ledger,
    /// Until when its cores work for its guests on other nodes.
    pub(crate) serves_until: Nanos,
    /// The same without the helpers of builds.
    pub(crate) proxy_until: Nanos,
    pub(super) advanced: Nanos,
    /// Time of the last load measurement.
    pub(super) measured: Nanos,
    pub(super) version: u32,
    /// Since when the node's memory does not suffice.
    pub(super) over_since: Option<Nanos>,
}

impl Node {
    pub(super) fn new(machine: Machine) -> Node {
        Node {
            machine,
            alive: true,
            life: 0,
            running: Vec::new(),
            expected: Vec::new(),
            in_flight: Vec::new(),
            damped: Damped::default(),
            seq: 0,
            learned: Learned::default(),
            turn: 0,
            ledger: Ledger::default(),
            serves_until: 0,
            proxy_until: 0,
            advanced: 0,
            measured: 0,
            version: 0,
            over_since: None,
        }
    }

    /// Share of each process, in reference cores, for so many processes.
    pub(crate) fn shares(&self, own: usize, guests: usize) -> Shares {
        let cores = f64::from(self.machine.cores);
        let of_core = shares(cores, own as f64, guests as f64, OWN_PRIORITY);
        Shares {
            own: of_core.own * self.machine.speed,
            guest: of_core.guest * self.machine.speed,
        }
    }

    /// Number of this node's own processes among those that run here.
    pub(crate) fn own(&self, node: u32, processes: &[Process]) -> usize {
        let own = |p: &&u32| processes[**p as usize].job.home == node;
        self.running.iter().filter(own).count()
    }

    /// Returns the present shares, and those with only one guest.
    pub(super) fn shares_now(&self, node: u32, processes: &[Process]) -> [Shares; 2] {
        let own = self.own(node, processes);
        let slower = if self.over(processes) { THRASHING } else { 1.0 };
        [self.running.len() - own, 1].map(|guests| {
            let shares = self.shares(own, guests);
            Shares {
                own: shares.own / slower,
                guest: shares.guest / slower,
            }
        })
    }

    /// Takes the measurements up to this moment: nothing has changed since the last.
    pub(super) fn measure(&mut self, now: Nanos) {
        let every = MEASURE_EVERY.as_nanos() as Nanos;
        // After so many steps the value does not change any more.
        for _ in 0..((now - self.measured) / every).min(100) {
            self.damped.measure(self.count() as f64);
        }
        self.measured = now - now % every;
    }

    pub(super) fn here(&self) -> impl Iterator<Item = u32> {
        self.running.iter().chain(&self.in_flight).copied()
    }

    pub(super) fn memory_used(&self, processes: &[Process]) -> u64 {
        let here = self.here();
        here.map(|p| processes[p as usize].memory()).sum()
    }

    /// Memory of all processes that run or are stopped here, with their expected growth, and of
    /// those in transit here.
    pub(crate) fn memory_set_aside(&self, processes: &[Process]) -> u64 {
        let here = self.here();
        here.map(|p| processes[p as usize].claim()).sum::<u64>()
            + self.expected.iter().map(|e| e.memory).sum::<u64>()
    }

    /// Processes that are here or expected.
    pub(crate) fn count(&self) -> usize {
        self.running.len() + self.expected.len()
    }

    /// Final memory need of all processes here, except this one.
    pub(crate) fn memory_needed(&self, processes: &[Process], but: u32) -> u64 {
        let here = self.here().chain(self.expected.iter().map(|e| e.process));
        here.filter(|p| *p != but)
            .map(|p| processes[p as usize].job.need.memory)
            .sum()
    }

    /// Whether more memory is in use than there is.
    pub(crate) fn over(&self, processes: &[Process]) -> bool {
        self.memory_used(processes) > self.machine.memory
    }
}
