//! Parallel builds: jobs whose compilers are placed by the product's [`Slots`](crate::slots::Slots).

use std::collections::BTreeSet;
use std::time::Duration;

use crate::choice::Birth;
use crate::program::Program;
use crate::random::Random;
use crate::sim::jobs::JobKey;
use crate::sim::process::Process;
use crate::sim::scenario::{Job, Need};
use crate::sim::world::{Event, Nanos, SECOND, World};
use crate::slots::spare_work;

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
    /// Of its own, so that the compilers are the same on any cluster.
    random: Random,
    begun: usize,
    running: BTreeSet<u32>,
}

impl Building {
    pub(crate) fn new(build: Build, seed: u64) -> Building {
        Building {
            build,
            random: Random::new(seed),
            begun: 0,
            running: BTreeSet::new(),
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
}

impl World {
    pub(crate) fn continue_build(&mut self, index: usize, event: BuildEvent) {
        let (job, now) = (JobKey::Build(index), self.time());
        match event {
            BuildEvent::Sample => self.sample_build(index),
            BuildEvent::Executed(process) => {
                self.builds[index].running.insert(process);
                (self.scheduler(job).slots).executed(
                    process.cast_signed(),
                    compiler(),
                    &Birth::default(),
                    now,
                );
            }
            BuildEvent::Ended(process) => {
                self.builds[index].running.remove(&process);
                self.sample(process);
                self.scheduler(job).slots.ended(process.cast_signed());
                self.begin_file(index);
            }
        }
        self.take_steps(job);
    }

    fn sample_build(&mut self, index: usize) {
        let (job, home) = (JobKey::Build(index), self.builds[index].build.home);
        let alive = Vec::from_iter(
            (0..self.nodes.len() as u32).filter(|node| self.nodes[*node as usize].alive),
        );
        if self.now == BEGINS {
            self.begin_job(job, home);
        }
        if self.now.is_multiple_of(SECOND) {
            self.renew_offers(job);
        }
        if self.now == BEGINS {
            for node in alive {
                let cores = self.nodes[node as usize].machine.cores.into();
                let tokens = cores + if node == home { 0 } else { spare_work(cores) };
                (0..tokens).for_each(|_| self.begin_file(index));
            }
        }
        for process in self.builds[index].running.clone() {
            self.sample(process);
        }
        self.push(
            self.now + SAMPLE_EVERY,
            Event::Build(index, BuildEvent::Sample),
        );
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
        self.scheduler(JobKey::Build(index)).served += helpers;
        let executed = self.work_at_home(home, helpers);
        self.push(executed, Event::Build(index, BuildEvent::Executed(process)));
    }
}
