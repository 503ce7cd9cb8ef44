//! The policies that are compared, and how the world asks them.

use crate::world::World;
use cluster::evictions::{self, Resident, Step};
use cluster::learned::Usage;
use cluster::load::{Known, NodeId};
use cluster::tuning::LOAD_AGE_MAX;

/// A policy that decides where processes run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The product's policy: each command is a job with `--best`.
    Ours,
    /// Everything runs at home.
    Stay,
    /// Programs start on the nodes in turn, and stay there.
    RoundRobin,
    /// Programs start at home; each second a node moves its second-busiest process if the target's
    /// load and 130 % of one process's load are below its own. Memory is looked at.
    Mosix,
    /// One scheduler for all, which knows every node at this moment and what each program will need,
    /// and at each start and each second does what helps most. Starting and moving cost it the same.
    Omniscient,
}

impl Policy {
    /// All, in the order of the table.
    pub const ALL: [Policy; 5] = [
        Policy::Stay,
        Policy::RoundRobin,
        Policy::Mosix,
        Policy::Ours,
        Policy::Omniscient,
    ];

    /// Name of the policy in the table.
    pub fn name(self) -> &'static str {
        match self {
            Policy::Ours => "homenode",
            Policy::Stay => "no migration",
            Policy::RoundRobin => "round robin",
            Policy::Mosix => "simplified MOSIX",
            Policy::Omniscient => "omniscient",
        }
    }
}

impl World {
    /// A program has begun at its home: decides where it runs.
    pub(crate) fn start(&mut self, process: u32) {
        let home = self.processes[process as usize].job.home;
        match self.policy {
            Policy::Stay | Policy::Mosix => self.begin(home, process),
            Policy::Ours => self.start_command(process),
            Policy::RoundRobin => {
                let nodes = self.nodes.len() as u32;
                let n = &mut self.nodes[home as usize];
                n.turn = (n.turn + 1) % nodes;
                let to = n.turn;
                self.start_on(process, if self.can_run(process, to) { to } else { home });
            }
            Policy::Omniscient => self.place_knowing_all(process),
        }
    }

    /// Whether the node has the CPU features and lives.
    pub(crate) fn can_run(&self, process: u32, node: u32) -> bool {
        self.nodes[node as usize].alive && self.has_features(process, node)
    }

    pub(crate) fn has_features(&self, process: u32, node: u32) -> bool {
        let needed = self.processes[process as usize].job.need.features;
        needed
            .missing_in(self.nodes[node as usize].machine.features)
            .0
            == 0
    }

    /// Corrects what a node knows of another after it has decided to send a process there.
    fn expect_there(&mut self, node: u32, to: u32, memory: u64) {
        self.boards[node as usize].adjust(NodeId(u64::from(to)), |load| {
            load.runnable += 1.0;
            load.guests += 1;
            load.memory_free = load.memory_free.saturating_sub(memory);
        });
    }

    /// Evicts processes from a node that is short of memory.
    pub(crate) fn evict_from(&mut self, node: u32) {
        let running = self.nodes[node as usize].running.clone();
        let residents = Vec::from_iter(running.into_iter().map(|process| {
            let home_load = self.home_of(node, process);
            let p = &self.processes[process as usize];
            Resident {
                process: process.into(),
                home: NodeId(p.job.home.into()),
                home_load,
                allowed: None,
                usage: Usage {
                    cpu: p.got,
                    memory: p.claim(),
                    traffic: p.job.need.traffic.times(p.got),
                    ..Usage::default()
                },
                cores: 1.0,
                growth: p.growth,
            }
        }));
        let here = self.load(node, self.nodes[node as usize].damped.local());
        let leaving = self.nodes[node as usize].in_flight.iter();
        let orders = evictions::evict(&Step {
            here: &here,
            processes: &residents,
            known: self.boards[node as usize].window(),
            links: &self.scenario.topology,
            leaving: leaving
                .map(|process| self.processes[*process as usize].claim())
                .sum(),
            foresight: self.foresight,
            now: self.time(),
        });
        for order in orders {
            let (process, to) = (order.process as u32, order.decision.node.0 as u32);
            if self.can_run(process, to) {
                self.expect_there(node, to, order.decision.figures.memory);
                self.move_to(process, to);
            }
        }
    }

    /// Load of a guest's home, as reported over the job's connection.
    fn home_of(&mut self, node: u32, process: u32) -> Option<Known> {
        let home = self.processes[process as usize].job.home;
        if home == node || !self.nodes[home as usize].alive {
            return None;
        }
        let exported = self.nodes[home as usize].damped.exported();
        Some(Known {
            load: self.load(home, exported),
            taken: self.time(),
        })
    }

    /// The simplified rule of MOSIX. Loads are relative to speed and cores; all processes here are
    /// busy, so the second-busiest is the second; one that cannot run there is passed over.
    pub(crate) fn consider_mosix(&mut self, node: u32) {
        let local = self.nodes[node as usize].damped.local();
        let here = self.load(node, local);
        let n = &self.nodes[node as usize];
        let crowded = n.over(&self.processes);
        let movable = &n.running;
        let Some(process) = movable.get(1).or(movable.first()).copied() else {
            return;
        };
        if (movable.len() < 2 || !n.in_flight.is_empty()) && !crowded {
            return;
        }
        let memory = self.processes[process as usize].claim();
        let now = self.time();
        let good = |k: &&Known| {
            let one = 1.0 / k.load.power();
            k.age(now) <= LOAD_AGE_MAX
                && self.can_run(process, k.load.node.0 as u32)
                && k.load.fits(memory)
                && (crowded || k.load.normalised() + 1.3 * one < here.normalised())
        };
        let best = self.boards[node as usize]
            .window()
            .iter()
            .filter(good)
            .min_by(|a, b| a.load.normalised().total_cmp(&b.load.normalised()))
            .map(|k| k.load.node.0 as u32);
        if let Some(to) = best {
            self.expect_there(node, to, memory);
            self.move_to(process, to);
        }
    }
}
