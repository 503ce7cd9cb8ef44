//! Parallel builds: jobs whose compilers are placed by the product's [`Slots`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::distance;
use crate::link::{Links, Traffic};
use crate::load::NodeId;
use crate::program::{Need, Program};
use crate::random::Random;
use crate::sim::process::Process;
use crate::sim::scenario::Job;
use crate::sim::world::{Event, Nanos, SECOND, World};
use crate::slots::{Offer, Pid, Slots, Start, Step, Terms, Usage, spare_work};

/// Time at which builds begin: the nodes know of each other by then.
pub(super) const BEGINS: Nanos = 5 * SECOND;
/// Bytes by which a compiler grows in its first second.
const GROWTH: f64 = 150e6;
/// Standard deviation of the logarithm of a compiler's CPU time.
pub(super) const SPREAD: f64 = 0.5;
/// Interval at which a build samples its processes.
const SAMPLE_EVERY: Nanos = SECOND / 20;

/// A build under `-j`, on hosts that have cached its files.
#[derive(Debug, Clone, Copy)]
pub struct Build {
    /// Node on which it is started.
    pub home: u32,
    /// Number of compilers.
    pub files: usize,
    /// Typical CPU time of one, in seconds at reference speed.
    pub seconds: f64,
    /// CPU time at home for the small programs around each, such as make, a shell and the assembler.
    pub helpers: f64,
}

/// A build in progress.
pub(crate) struct Building {
    build: Build,
    pub(crate) slots: Slots,
    /// What the balancer has last been told by [`Slots::better_nodes`].
    pub(crate) better: BTreeMap<Pid, NodeId>,
    /// Of its own, so that the compilers are the same on any cluster.
    random: Random,
    begun: usize,
    running: BTreeSet<u32>,
    /// CPU time that home has spent on it besides compiling.
    served: f64,
}

impl Building {
    pub(crate) fn new(build: Build, seed: u64) -> Building {
        Building {
            build,
            slots: Slots::new(NodeId(build.home.into()), false),
            random: Random::new(seed),
            begun: 0,
            better: BTreeMap::new(),
            running: BTreeSet::new(),
            served: 0.0,
        }
    }
}

fn compiler() -> Program {
    Program::new(b"cc1", &["file.c"])
}

/// An event of a build.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BuildEvent {
    Sample,
    Executed(u32),
    Ended(u32),
    Prepared(NodeId),
}

impl World {
    pub(crate) fn continue_build(&mut self, index: usize, event: BuildEvent) {
        let building = &mut self.builds[index];
        match event {
            BuildEvent::Sample => self.sample_build(index),
            BuildEvent::Prepared(node) => building.slots.prepared(node, compiler().executable()),
            BuildEvent::Executed(process) => {
                building.running.insert(process);
                building.slots.executed(process.cast_signed(), compiler());
            }
            BuildEvent::Ended(process) => {
                building.running.remove(&process);
                self.sample_compiler(index, process);
                self.builds[index].slots.ended(process.cast_signed());
                self.begin_file(index);
            }
        }
        let (home, now) = (self.builds[index].build.home, self.time());
        for step in self.builds[index].slots.steps(|_| false, now) {
            match step {
                Step::Start(pid, Start::Slot(NodeId(node))) if node != u64::from(home) => {
                    self.builds[index].served += distance::serving(1.0, &Traffic::default());
                    self.start_on(pid.cast_unsigned(), node as u32);
                }
                Step::Start(pid, _) => self.begin(home, pid.cast_unsigned()),
                Step::Prepare(node, _) => {
                    let ready = self.serve(home, distance::RUNTIME);
                    self.push(ready, Event::Build(index, BuildEvent::Prepared(node)));
                }
                Step::Move(moves) => {
                    for (pid, NodeId(node)) in moves {
                        self.move_to(pid.cast_unsigned(), node as u32);
                    }
                }
            }
        }
    }

    fn sample_build(&mut self, index: usize) {
        let home = self.builds[index].build.home;
        let alive = Vec::from_iter(
            (0..self.nodes.len() as u32).filter(|node| self.nodes[*node as usize].alive),
        );
        if self.now.is_multiple_of(SECOND) {
            let offers = Vec::from_iter(alive.iter().map(|node| {
                let load = self.load(*node, self.nodes[*node as usize].damped.exported());
                Offer {
                    load,
                    link: self
                        .scenario
                        .topology
                        .between(NodeId(home.into()), load.node),
                }
            }));
            let building = &mut self.builds[index];
            building
                .slots
                .offer(&offers, Terms::default(), building.served);
            building.better = building.slots.better_nodes(Duration::from_nanos(self.now));
        }
        if self.now == BEGINS {
            for node in alive {
                let cores = self.nodes[node as usize].machine.cores.into();
                let tokens = cores + if node == home { 0 } else { spare_work(cores) };
                (0..tokens).for_each(|_| self.begin_file(index));
            }
        }
        for process in self.builds[index].running.clone() {
            self.sample_compiler(index, process);
        }
        self.push(
            self.now + SAMPLE_EVERY,
            Event::Build(index, BuildEvent::Sample),
        );
    }

    fn sample_compiler(&mut self, index: usize, process: u32) {
        self.advance(self.processes[process as usize].node);
        let (p, now) = (&self.processes[process as usize], self.time());
        let usage = Usage {
            cpu: p.got,
            memory: p.memory(),
            ..Usage::default()
        };
        // A guest that has not arrived cannot be sampled.
        if p.got > 0.0 {
            self.builds[index]
                .slots
                .sampled(process.cast_signed(), usage, || true, now);
        }
    }

    /// Runs the helpers of the next file, if one is left, and then its compiler.
    fn begin_file(&mut self, index: usize) {
        let building = &mut self.builds[index];
        let Build {
            home,
            files,
            seconds,
            helpers,
        } = building.build;
        if building.begun == files {
            return;
        }
        building.begun += 1;
        building.served += helpers;
        let cpu = seconds * building.random.around_one(SPREAD);
        let need = Need {
            cpu,
            memory: (cpu.min(1.0) * GROWTH) as u64,
            ..Need::default()
        };
        let job = Job {
            at: Duration::from_nanos(self.now),
            home,
            program: compiler(),
            need,
        };
        let process = self.processes.len() as u32;
        self.processes.push(Process {
            build: Some(index),
            ..Process::new(job)
        });
        self.create(process);
        let executed = self.work_at_home(home, helpers);
        self.push(executed, Event::Build(index, BuildEvent::Executed(process)));
    }
}
