//! A process of the simulated world.

use crate::scenario::Job;
use crate::topology::Topology;
use crate::world::{Nanos, SECOND};
use cluster::distance;
use cluster::load::Shares;

/// Share of its memory that a process has at once; all of it after [`GROWN_AFTER`] of its CPU time.
const MEMORY_AT_FIRST: f64 = 0.25;
pub(super) const GROWN_AFTER: f64 = 0.1;

/// State of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Coming,
    There,
    Done,
    Lost,
}

/// A process at its job's last sample.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sampled {
    /// CPU time at reference speed, and as the clocks of its nodes have counted it.
    pub(crate) got: f64,
    pub(crate) cpu: f64,
}

/// A process.
#[derive(Debug, Clone)]
pub(crate) struct Process {
    pub(crate) job: Job,
    pub(crate) fate: Fate,
    /// CPU time received so far, in seconds at reference speed.
    pub(crate) got: f64,
    pub(crate) sampled: Sampled,
    /// Node on which it runs, or from which it is in transit.
    pub(crate) node: u32,
    /// Index of its build; `None`: it is a job of its own.
    pub(crate) build: Option<usize>,
    pub(crate) since: Nanos,
    pub(crate) moves: u32,
    pub(crate) ended: Nanos,
    /// Memory that its program has needed before.
    pub(crate) expected_memory: u64,
    /// Time of the last sample by its node, and the memory set aside then.
    pub(crate) seen: (Nanos, u64),
    /// Growth of that memory in bytes a second.
    pub(crate) growth: f64,
}

impl Process {
    pub(crate) fn memory(&self) -> u64 {
        let grown = (self.got / (GROWN_AFTER * self.job.need.cpu)).min(1.0);
        let share = MEMORY_AT_FIRST + grown * (1.0 - MEMORY_AT_FIRST);
        (self.job.need.memory as f64 * share) as u64
    }

    /// Seconds that the process waits for home on `node`, in each second of CPU time.
    pub(crate) fn waiting(&self, node: u32, topology: &Topology) -> f64 {
        let distance = topology.distance(self.job.home, node);
        distance.map_or(0.0, |distance| distance.waiting(&self.job.need.traffic))
    }

    /// Seconds that it takes to start the program on `node`.
    pub(crate) fn starting(&self, node: u32, topology: &Topology) -> f64 {
        let distance = topology.distance(self.job.home, node);
        distance.map_or(0.0, |distance| {
            distance.starting() + self.build.map_or(distance.starting_runtime(), |_| 0.0)
        })
    }

    /// Seconds that it takes to move the process.
    pub(crate) fn moving(&self, from: u32, to: u32, topology: &Topology) -> f64 {
        let [from, to] = [from, to].map(|node| topology.distance(self.job.home, node));
        distance::moving(self.memory(), from, to)
    }

    /// Memory set aside for the process.
    pub(crate) fn claim(&self) -> u64 {
        self.memory().max(self.expected_memory)
    }
}

impl Process {
    pub(super) fn new(job: Job) -> Process {
        Process {
            job,
            fate: Fate::Coming,
            got: 0.0,
            sampled: Sampled::default(),
            node: job.home,
            build: None,
            since: 0,
            moves: 0,
            ended: 0,
            expected_memory: 0,
            seen: (0, 0),
            growth: 0.0,
        }
    }

    /// Takes a sample of the process.
    pub(super) fn see(&mut self, now: Nanos) {
        let (at, before) = self.seen;
        let memory = self.claim();
        if now > at {
            let passed = (now - at) as f64 / SECOND as f64;
            let grown = memory.saturating_sub(before) as f64 / passed;
            self.growth = if at == 0 { 0.0 } else { grown };
            self.seen = (now, memory);
        }
    }

    /// CPU time that the process gets in a second, at reference speed.
    pub(super) fn rate(&self, node: u32, [shares, lone]: [Shares; 2], topology: &Topology) -> f64 {
        if node == self.job.home {
            return shares.own;
        }
        // While it waits for home, other guests have its core.
        (1.0 / (1.0 / lone.guest + self.waiting(node, topology))).min(shares.guest)
    }
}
