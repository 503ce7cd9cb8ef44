//! Parallel builds, batches and pools: jobs whose processes are placed by the product's [`Slots`](cluster::slots::Slots).

use std::collections::BTreeSet;
use std::time::Duration;

use crate::distributions::Distributions;
use crate::jobs::JobKey;
use crate::process::Process;
use crate::scenario::{Job, Need};
use crate::world::{Event, Nanos, SECOND, World};
use cluster::choice::Birth;
use cluster::link::Traffic;
use cluster::program::Program;
use cluster::random::Random;
use cluster::slots::Pid;

/// Time at which builds begin: the nodes know of each other by then.
pub(super) const BEGINS: Nanos = 5 * SECOND;
/// Bytes by which a compiler grows in its first second.
const GROWTH: f64 = 150e6;
/// Standard deviation of the logarithm of a compiler's CPU time.
pub(super) const SPREAD: f64 = 0.5;
/// Interval at which a build samples its processes.
const SAMPLE_EVERY: Nanos = SECOND / 20;

/// The process that starts all others.
const DRIVER: Pid = Pid::MAX;

/// How a job starts its processes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Starts {
    /// A program for each token.
    #[default]
    Make,
    /// All programs at once, as a shell does with `&`.
    Batch,
    /// It forks all of them at once.
    Pool,
}

/// A build under `-j`, on hosts that have cached its files.
#[derive(Debug, Clone, Copy, Default)]
pub struct Build {
    /// Node on which it is started.
    pub home: u32,
    /// Number of compilers.
    pub files: usize,
    /// Typical CPU time of one, in seconds at reference speed.
    pub seconds: f64,
    /// CPU time at home for the small programs around each, such as make, a shell and the assembler.
    pub helpers: f64,
    /// Round trips of a compiler on a host, for each second of CPU time.
    pub round_trips: f64,
    /// How they are started.
    pub starts: Starts,
}

/// A build in progress.
pub(crate) struct Building {
    build: Build,
    /// Of its own, so that the compilers are the same on any cluster.
    random: Random,
    begun: usize,
    ended: usize,
    running: BTreeSet<u32>,
}

impl Building {
    pub(crate) fn new(build: Build, seed: u64) -> Building {
        Building {
            build,
            random: Random::new(seed),
            begun: 0,
            ended: 0,
            running: BTreeSet::new(),
        }
    }
}

impl Build {
    /// The program of its compilers or workers.
    pub fn program(&self) -> Program {
        match self.starts {
            Starts::Pool => driver().forked(),
            _ => Program::new(b"cc1", &["file.c"]),
        }
    }
}

fn driver() -> Program {
    Program::new(b"make", &["all"])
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
                let (build, pid) = (self.builds[index].build, process.cast_signed());
                let slots = &mut self.scheduler(job).slots;
                slots.forked(pid, DRIVER);
                match build.starts {
                    Starts::Pool => self.start_on(process, build.home),
                    _ => _ = slots.executed(pid, build.program(), &Birth::default(), now),
                }
            }
            BuildEvent::Ended(process) => {
                self.builds[index].running.remove(&process);
                self.sample(process);
                self.scheduler(job).slots.ended(process.cast_signed());
                self.builds[index].ended += 1;
            }
        }
        let room = self.scheduler(job).slots.room(None, now).unwrap_or(1);
        let Building {
            build,
            begun,
            ended,
            ..
        } = self.builds[index];
        let until = match build.starts {
            Starts::Make => build.files.min(ended + room.max(1) as usize),
            _ => build.files,
        };
        (begun..until).for_each(|_| self.begin_file(index));
        self.take_steps(job);
    }

    fn sample_build(&mut self, index: usize) {
        let (job, home) = (JobKey::Build(index), self.builds[index].build.home);
        if self.now == BEGINS {
            self.begin_job(job, home);
        }
        if self.now.is_multiple_of(SECOND) {
            self.renew_offers(job);
        }
        if self.now == BEGINS {
            let (birth, now) = (
                Birth {
                    drives: true,
                    ..Birth::default()
                },
                self.time(),
            );
            self.scheduler(job)
                .slots
                .executed(DRIVER, driver(), &birth, now);
        }
        for process in self.builds[index].running.clone() {
            self.sample(process);
        }
        self.push(
            self.now + SAMPLE_EVERY,
            Event::Build(index, BuildEvent::Sample),
        );
    }

    /// Runs the helpers of the next file, and then its compiler.
    fn begin_file(&mut self, index: usize) {
        let building = &mut self.builds[index];
        let build @ Build {
            home,
            seconds,
            helpers,
            ..
        } = building.build;
        building.begun += 1;
        let cpu = seconds * building.random.around_one(SPREAD);
        let need = Need {
            cpu,
            memory: (cpu.min(1.0) * GROWTH) as u64,
            traffic: Traffic::of_round_trips(build.round_trips),
            ..Need::default()
        };
        let job = Job {
            at: Duration::from_nanos(self.now),
            home,
            program: build.program(),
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
