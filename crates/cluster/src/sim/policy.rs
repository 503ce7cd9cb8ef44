//! The policies that are compared, and how the world asks them.

use std::time::Duration;

use crate::candidates::fits;
use crate::explanation::Action;
use crate::load::{Known, NodeId};
use crate::migration::{self, Running, Step};
use crate::placement::{self, Start};
use crate::program::Need;
use crate::sim::world::World;

/// A policy that decides where processes run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The product's policy: placement and migration of this crate.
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
            Policy::Ours => self.place(process),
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
        let need = &self.processes[process as usize].job.need;
        let n = &self.nodes[node as usize];
        n.alive && need.features.missing_in(n.machine.features).0 == 0
    }

    /// Our decision where a program starts.
    pub(crate) fn place(&mut self, process: u32) {
        let p = &self.processes[process as usize];
        let home = p.job.home;
        let need = Need {
            memory: p.expected_memory,
            ..p.expected()
        };
        let load = self.load_now(home);
        let lately = self.nodes[home as usize].damped.exported();
        let decision = placement::place(
            &Start {
                need: &need,
                links: &self.scenario.topology,
                rules: &self.rules,
                home: &load,
                lately,
                known: self.boards[home as usize].window(),
                nodes: self.nodes.len(),
                now: self.time(),
            },
            &self.settings,
            &mut self.random,
        );
        match decision.action {
            Action::Stay => self.begin(home, process),
            Action::Go(NodeId(to)) => {
                self.expect_there(home, to as u32, need.memory);
                self.start_on(process, to as u32);
            }
        }
    }

    /// Corrects what a node knows of another after it has decided to send a process there.
    fn expect_there(&mut self, node: u32, to: u32, memory: u64) {
        self.boards[node as usize].adjust(NodeId(u64::from(to)), |load| {
            load.runnable += 1.0;
            load.guests += 1;
            load.memory_free = load.memory_free.saturating_sub(memory);
        });
    }

    /// One step of a node: decides what leaves.
    pub(crate) fn consider(&mut self, node: u32) {
        if self.nodes[node as usize].running.is_empty() {
            return;
        }
        if self.policy == Policy::Mosix {
            self.consider_mosix(node);
            return;
        }
        let homes: Vec<Option<Known>> = self.nodes[node as usize]
            .running
            .clone()
            .iter()
            .map(|process| self.home_of(node, *process))
            .collect();
        let local = self.nodes[node as usize].damped.local();
        let here = self.load(node, local);
        let (n, now) = (&self.nodes[node as usize], self.time());
        let running: Vec<Running<'_>> = n
            .running
            .iter()
            .zip(&homes)
            .map(|(process, home_load)| {
                let p = &self.processes[*process as usize];
                Running {
                    process: u64::from(*process),
                    home: NodeId(u64::from(p.job.home)),
                    need: p.expected(),
                    moves: p.moves,
                    is_placed: p.build.is_some(),
                    better: p.build.and_then(|index| {
                        self.builds[index]
                            .better
                            .get(&process.cast_signed())
                            .copied()
                    }),
                    used: p.got,
                    threads: 1.0,
                    came: (p.moves > 0 || p.job.home != node)
                        .then(|| Duration::from_nanos(p.since)),
                    home_load: *home_load,
                    rules: &self.rules,
                    leaving: false,
                    growth: p.growth,
                }
            })
            .collect();
        let in_flight: Vec<NodeId> = n.in_flight.iter().map(|f| f.to).collect();
        let goes = n.in_flight.iter().map(|f| f.process);
        let leaving = goes.map(|process| self.processes[process as usize].claim());
        let step = Step {
            here: &here,
            processes: &running,
            known: self.boards[node as usize].window(),
            links: &self.scenario.topology,
            nodes: self.nodes.len(),
            in_flight: &in_flight,
            leaving: leaving.sum(),
            now: self.time(),
        };
        let orders = migration::leave(&step, &self.settings, &mut self.random);
        for order in orders {
            let Action::Go(NodeId(to)) = order.decision.action else {
                continue;
            };
            let process = order.process as u32;
            let home = self.processes[process as usize].job.home;
            if self.nodes[home as usize]
                .budget
                .try_spend(order.charge, now)
            {
                self.outcome
                    .charges
                    .extend((order.charge > 0.0).then_some(order.charge));
                self.expect_there(node, to as u32, order.decision.figures.memory);
                self.move_to(process, to as u32);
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
    fn consider_mosix(&mut self, node: u32) {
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
        let settings = &self.settings;
        let memory = self.processes[process as usize].claim();
        let now = self.time();
        let good = |k: &&Known| {
            let one = 1.0 / k.load.power();
            k.age(now) <= settings.vector_age
                && self.can_run(process, k.load.node.0 as u32)
                && fits(&k.load, memory, settings)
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
