//! Jobs under the product's policy. Each has its own [`Slots`], and asks the [`Ledger`](cluster::grants::Ledger) of its home.

use std::time::Duration;

use crate::process::Fate;
use crate::scenario::Job;
use crate::world::{Event, World};
use cluster::choice::{Birth, Options};
use cluster::distance;
use cluster::grants::{self, Answer};
use cluster::learned::{Entry, Run, Usage};
use cluster::link::{Links, Traffic};
use cluster::load::{Known, NodeId};
use cluster::program::Executable;
use cluster::slots::{Move, Outcome, Slots, Step};
use cluster::tuning::LOAD_AGE_MAX;

/// Interval at which a job asks for offers.
const OFFERS_EVERY: Duration = Duration::from_secs(1);

/// Identifies a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum JobKey {
    /// The one of this process alone.
    Command(u32),
    Build(usize),
}

impl JobKey {
    fn in_ledger(self) -> grants::Job {
        match self {
            JobKey::Command(process) => (0, process.into()),
            JobKey::Build(index) => (1, index as u64),
        }
    }
}

/// The home proxy of one job.
pub(crate) struct Scheduler {
    pub(crate) slots: Slots,
    home: u32,
    /// CPU time that home has spent on the job besides computing.
    pub(crate) served: f64,
    /// When it has got its last offers, and their version.
    offered: (Duration, u64),
}

/// What a home learns from one run.
pub(super) fn lesson(job: &Job) -> Entry {
    let run = Run {
        usage: Usage {
            cpu: job.need.cpu,
            memory: job.need.memory,
            traffic: job.need.traffic.times(job.need.cpu),
            ..Usage::default()
        },
        is_measured: true,
        files: 0,
    };
    Entry::of_run(job.program, run)
}

impl World {
    fn job_of(&self, process: u32) -> JobKey {
        let build = self.processes[process as usize].build;
        build.map_or(JobKey::Command(process), JobKey::Build)
    }

    pub(crate) fn scheduler(&mut self, job: JobKey) -> &mut Scheduler {
        self.schedulers.get_mut(&job).expect("the job has begun")
    }

    pub(crate) fn begin_job(&mut self, job: JobKey, home: u32) {
        let options = Options {
            places: true,
            ..Options::default()
        };
        let (kind, number) = job.in_ledger();
        let mut slots = Slots::new(
            NodeId(home.into()),
            options,
            Some(2 * number + u64::from(kind)),
        );
        let node = &self.nodes[home as usize];
        slots.remember(&node.learned.latest(usize::MAX, node.machine.speed));
        let scheduler = Scheduler {
            slots,
            home,
            served: 0.0,
            offered: Default::default(),
        };
        self.schedulers.insert(job, scheduler);
    }

    /// Starts a command with `--best`.
    pub(crate) fn start_command(&mut self, process: u32) {
        let (job, now) = (JobKey::Command(process), self.time());
        let Job { home, program, .. } = self.processes[process as usize].job;
        self.begin_job(job, home);
        self.renew_offers(job);
        let scheduler = self.scheduler(job);
        let (_, claim) = scheduler.slots.place_command(program, now);
        let birth = Birth {
            is_command: true,
            host: Some(claim.to),
            ..Birth::default()
        };
        scheduler
            .slots
            .executed(process.cast_signed(), program, &birth, now);
        let version = scheduler.offered.1;
        (self.nodes[home as usize].ledger).grant(job.in_ledger(), &[claim], version, now);
        self.start_on(process, claim.to.0 as u32);
    }

    pub(crate) fn end_command(&mut self, process: u32) {
        let (job, now) = (JobKey::Command(process), self.time());
        let p = &self.processes[process as usize];
        let home = &mut self.nodes[p.job.home as usize];
        home.ledger.release(job.in_ledger(), now);
        self.schedulers.remove(&job);
        if p.fate == Fate::Done {
            home.learned.keep(&[lesson(&p.job)], 1.0);
        }
    }

    /// Lets the commands that run on a node take a sample, and decide.
    pub(crate) fn schedule_commands_on(&mut self, node: u32) {
        for process in self.nodes[node as usize].running.clone() {
            let (job, now) = (self.job_of(process), self.time());
            if job == JobKey::Command(process) && self.schedulers.contains_key(&job) {
                self.sample(process);
                if now >= self.scheduler(job).offered.0 + OFFERS_EVERY {
                    self.renew_offers(job);
                }
                self.take_steps(job);
            }
        }
    }

    pub(crate) fn sample(&mut self, process: u32) {
        let (job, node, now) = (
            self.job_of(process),
            self.processes[process as usize].node,
            self.time(),
        );
        self.advance(node);
        let (p, speed) = (
            &mut self.processes[process as usize],
            self.nodes[node as usize].machine.speed,
        );
        p.sampled.cpu += (p.got - p.sampled.got) / speed;
        p.sampled.got = p.got;
        let usage = Usage {
            cpu: p.sampled.cpu,
            memory: p.claim(),
            traffic: p.job.need.traffic.times(p.got),
            ..Usage::default()
        };
        // A guest that has not arrived cannot be sampled.
        if p.got > 0.0 {
            (self.scheduler(job).slots).sampled(process.cast_signed(), usage, || true, now);
        }
    }

    /// Tells the ledger what a job holds, and the job what the nodes offer. A command knows them by the gossip of its home, and a build knows all.
    pub(crate) fn renew_offers(&mut self, job: JobKey) {
        let (home, now) = (self.scheduler(job).home, self.time());
        let mut known = match job {
            JobKey::Command(process) => {
                let here = self.processes[process as usize].node;
                let is_open = |it: &Known| {
                    let node = it.load.node.0 as u32;
                    ![home, here].contains(&node)
                        && it.age(now) <= LOAD_AGE_MAX
                        && self.has_features(process, node)
                };
                let mut known = Vec::from_iter(
                    self.boards[home as usize]
                        .window()
                        .iter()
                        .copied()
                        .filter(is_open),
                );
                if here != home {
                    known.push(Known {
                        load: self.load(here, self.nodes[here as usize].damped.local()),
                        taken: now,
                    });
                }
                known
            }
            JobKey::Build(_) => {
                let mut hosts = Vec::from_iter(0..self.nodes.len() as u32);
                hosts.retain(|it| *it != home && self.nodes[*it as usize].alive);
                let report = |node| Known {
                    load: self.load(node, self.nodes[node as usize].damped.exported()),
                    taken: now,
                };
                hosts.into_iter().map(report).collect()
            }
        };
        let sustained = self.nodes[home as usize].damped.local();
        known.push(Known {
            load: self.load(home, sustained),
            taken: now,
        });
        let held = self.scheduler(job).slots.held();
        let (ledger, links) = (
            &mut self.nodes[home as usize].ledger,
            &self.scenario.topology,
        );
        ledger.hold(job.in_ledger(), held, now);
        let offer = |it: &Known| {
            ledger.offer(
                Some(job.in_ledger()),
                it,
                links.between(NodeId(home.into()), it.load.node),
            )
        };
        let (offers, version) = (Vec::from_iter(known.iter().map(offer)), ledger.version());
        let terms = self.scenario.terms;
        let scheduler = self.scheduler(job);
        scheduler.slots.offer(&offers, terms, scheduler.served);
        scheduler.offered = (now, version);
    }

    pub(crate) fn take_steps(&mut self, job: JobKey) {
        let now = self.time();
        let Some(scheduler) = self.schedulers.get_mut(&job) else {
            return;
        };
        let home = scheduler.home;
        for step in scheduler.slots.steps(|_| false, now) {
            match step {
                Step::Start(pid, decision) => {
                    let node = decision.node.0 as u32;
                    if node != home {
                        self.scheduler(job).served += distance::serving(1.0, &Traffic::default());
                    }
                    self.start_on(pid.cast_unsigned(), node);
                }
                Step::Prepare(node, executable) => {
                    let ready = self.serve(home, distance::RUNTIME);
                    self.push(ready, Event::Prepared(job, node, executable));
                }
                Step::Examine(pid) => {
                    self.scheduler(job)
                        .slots
                        .examined(pid, Default::default(), 0.0);
                    self.take_steps(job);
                }
                Step::Move(moves) => self.claim(job, &moves),
            }
        }
    }

    pub(crate) fn prepared(&mut self, job: JobKey, node: NodeId, executable: Executable) {
        if let Some(scheduler) = self.schedulers.get_mut(&job) {
            scheduler.slots.prepared(node, executable);
            self.take_steps(job);
        }
    }

    /// Begins moves, if they are granted.
    fn claim(&mut self, job: JobKey, moves: &[Move]) {
        let (now, claims) = (
            self.time(),
            Vec::from_iter(moves.iter().filter_map(|it| it.claim)),
        );
        let &mut Scheduler {
            home,
            offered: (_, version),
            ..
        } = self.scheduler(job);
        let answer =
            (self.nodes[home as usize].ledger).grant(job.in_ledger(), &claims, version, now);
        for (Move { pid, .. }, claim) in moves.iter().zip(claims) {
            let (process, p) = (pid.cast_unsigned(), &self.processes[*pid as usize]);
            if answer == Answer::Granted && self.nodes[p.node as usize].running.contains(&process) {
                self.outcome
                    .charges
                    .extend((claim.charge > 0.0).then_some(claim.charge));
                self.move_to(process, claim.to.0 as u32);
            } else {
                self.scheduler(job)
                    .slots
                    .end_move(*pid, Outcome::Withdrawn, now);
            }
            if answer == Answer::Granted {
                self.nodes[home as usize]
                    .ledger
                    .settle(job.in_ledger(), 0.0, now);
            }
        }
        if answer == Answer::Outdated {
            self.renew_offers(job);
            self.take_steps(job);
        }
    }

    /// Tells the job of a process that it has moved to `node`.
    pub(crate) fn report_arrival(&mut self, process: u32, node: u32) {
        let (job, now, pid) = (self.job_of(process), self.time(), process.cast_signed());
        let Some(Scheduler { slots, .. }) = self.schedulers.get_mut(&job) else {
            return;
        };
        match slots.node(pid) == Some(NodeId(node.into())) {
            true => slots.end_move(pid, Outcome::Arrived, now),
            false => slots.settle(pid, NodeId(node.into()), now),
        }
    }
}
