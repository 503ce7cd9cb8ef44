//! One process of a job, and what its samples show.

use std::mem::{replace, take};
use std::time::Duration;

use super::Pid;
use super::demand::Demand;
use super::tasks::Candidate;
use crate::backoff::Backoff;
use crate::distance::{self, Distance};
use crate::explanation::Why;
use crate::learned::{Run, Usage};
use crate::load::NodeId;
use crate::program::Program;
use crate::tuning::{
    ESTIMATE_EVERY_SECONDS, IDLE_AFTER, LIFETIME, STARTED_SECONDS, TRUSTED_SECONDS, USUAL,
};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum State {
    /// Stopped at its execve, until a probe has ended, a host is prepared, or a node has room.
    Waiting,
    /// Runs at home, and others of its executable wait for the verdict.
    Probe,
    /// Runs where it was born, and gets a slot if it computes.
    #[default]
    Unplaced,
    Placed,
    /// Known to start the job's programs.
    Driver,
}

/// The workers of a pool have this in common: parent and program.
pub(super) type Pool = (Option<Pid>, Program);

/// A move that has been decided, and is not over.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flight {
    pub(super) from: NodeId,
    pub(super) former_state: State,
    pub(super) why: Why,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Process {
    pub(super) parent: Option<Pid>,
    pub(super) program: Program,
    /// Whether it has executed `program` itself.
    pub(super) has_executed: bool,
    /// The nearest process above, or this one, that a build or a runner has started.
    pub(super) command: Option<Pid>,
    pub(super) living_children: u32,
    /// Whether it has forked since its last sample.
    has_forked: bool,

    pub(super) state: State,
    /// Where it is, or is going.
    pub(super) node: NodeId,
    pub(super) flight: Option<Flight>,
    pub(super) backoff: Backoff,
    pub(super) moves: u32,
    /// When it has come to its node; `None`: it was born there.
    pub(super) came: Option<Duration>,
    /// Whether it had to leave the job's node, or was born at home of one that had to.
    pub(super) is_displaced: bool,
    /// What keeps it where it is.
    pub(super) obstacle: Option<Why>,
    /// Nodes that lack what it needs.
    pub(super) unfit: Vec<NodeId>,
    /// What it has as a [task](super::tasks).
    pub(super) task: Candidate,
    /// Whether it shares memory with a [tied pool](super::tied_pools).
    pub(super) is_tied: bool,
    /// Share of its memory that compression spares; `None`: it has not been examined.
    pub(super) compressed_away: Option<f64>,

    /// What it has used by its last sample. The traffic is that on its present node.
    pub(super) usage: Usage,
    /// Its CPU time as on a core of home, and that when it came.
    pub(super) work: f64,
    work_at_arrival: f64,
    /// The part of its usage from the last few samples of its traffic, and the work and the traffic at the last of them.
    /// `None`: it has come home, where the kernel has counted its earlier calls, too.
    recent: Usage,
    told: Option<Usage>,
    /// What it has used on its last host.
    pub(super) last_stay: Option<Usage>,
    /// Bytes of its mapped files, once it ends.
    pub(super) files: u64,
    /// Its runnable threads by the last two samples.
    pub(super) runnable: [u32; 2],
    /// When it was last seen to make progress; `None`: it sleeps.
    pub(super) active: Option<Duration>,
    demand: Demand,

    /// Whether it was expected to need a core when it started.
    pub(super) is_admitted: bool,
    /// Bytes that were set aside for it.
    pub(super) reserved: i64,
    /// Its memory at the last offer, and at the one before. Loads travel for a while, so only the latter is surely in that of its node.
    pub(super) grown: [u64; 2],
}

impl Process {
    /// A process on `node` that has executed `program`, and was `former` before.
    pub(super) fn executing(program: Program, node: NodeId, former: Option<Process>) -> Process {
        let former = former.unwrap_or_default();
        Process {
            parent: former.parent,
            command: former.command,
            living_children: former.living_children,
            program,
            has_executed: true,
            node,
            told: Some(Usage::default()),
            ..Process::default()
        }
    }

    /// Returns the `child` of this process, whose pid is `own`.
    pub(super) fn fork(&mut self, own: Pid, child: Pid) -> Process {
        self.usage.children += 1.0;
        self.living_children += 1;
        (self.active, self.has_forked, self.task.is_doubted) = (None, true, false);
        Process {
            parent: Some(own),
            program: match self.has_executed {
                true => self.program.forked(),
                false => self.program,
            },
            command: match self.state {
                State::Driver => Some(child),
                _ => self.command,
            },
            node: self.place(),
            is_displaced: self.is_displaced,
            is_tied: self.is_tied,
            backoff: if self.is_displaced {
                self.backoff
            } else {
                Backoff::default()
            },
            told: Some(Usage::default()),
            ..Process::default()
        }
    }

    /// The node on which it runs at present.
    pub(super) fn place(&self) -> NodeId {
        self.flight.map_or(self.node, |flight| flight.from)
    }

    pub(super) fn pool(&self) -> Pool {
        (self.parent, self.program)
    }

    pub(super) fn drives(&self) -> bool {
        self.state == State::Driver
            || self.living_children > 1
            || self.usage.children > 0.0 && !self.usage.may_compute()
    }

    pub(super) fn computes(&self) -> bool {
        (self.usage.computes() || self.is_newborn()) && !self.drives()
    }

    /// Whether it is a fork that is expected to compute, and has had no time to show that.
    pub(super) fn is_newborn(&self) -> bool {
        self.is_admitted && !self.has_executed && self.work < STARTED_SECONDS
    }

    /// Threads that compute. One that is runnable in a single sample may only have woken up.
    pub(super) fn threads(&self) -> f64 {
        self.runnable[0].min(self.runnable[1]).max(1).into()
    }

    pub(super) fn is_awake(&self) -> bool {
        self.active.is_some() && self.demand.needs_core()
    }

    pub(super) fn holds_slot(&self) -> bool {
        self.is_awake()
            && !self.drives()
            && (self.state == State::Placed || self.is_admitted || self.usage.may_compute())
    }

    /// Growth of its memory from one offer to the next.
    pub(super) fn growth(&self) -> f64 {
        match self.grown {
            [_, 0] => 0.0,
            [last, before] => last.saturating_sub(before) as f64,
        }
    }

    pub(super) fn arrive(&mut self, node: NodeId, now: Duration) {
        (self.node, self.came, self.work_at_arrival) = (node, Some(now), self.work);
        (self.recent, self.told) = (Usage::default(), None);
        self.moves = self.moves.saturating_add(1);
        self.backoff.count_attempt(now);
        if self.state == State::Unplaced {
            self.state = State::Placed;
        }
    }

    /// It may go back to the job's node `from` then on. Home has its own pause for a process that needs it again and again.
    pub(super) fn displace(&mut self, from: Option<Duration>) {
        self.is_displaced = from.is_some();
        if let Some(until) = from {
            self.backoff = Backoff::until(until);
        }
    }

    pub(super) fn needs_details(&self, usage: &Usage) -> bool {
        let is_due = |told: Usage| {
            self.work + usage.cpu - self.usage.cpu >= told.cpu + ESTIMATE_EVERY_SECONDS
        };
        (usage.may_compute() || self.is_newborn())
            && match self.state {
                State::Placed => !self.usage.may_compute() || self.told.is_none_or(is_due),
                State::Driver => false,
                _ => self.usage != *usage,
            }
    }

    /// Takes in a sample from a core of this `speed`, relative to home's. Returns whether the process has made progress.
    pub(super) fn sample(
        &mut self,
        usage: Usage,
        is_guest: bool,
        speed: f64,
        is_runnable: impl Fn() -> bool,
        now: Duration,
    ) -> bool {
        let (cpu, has_traffic) = (
            (usage.cpu - self.usage.cpu).max(0.0),
            is_guest || self.needs_details(&usage),
        );
        self.work += cpu * speed;
        self.demand.sample(cpu, &is_runnable, now);
        if has_traffic
            && let Some(told) = self.told.replace(Usage {
                cpu: self.work,
                ..usage
            })
        {
            let more = usage.traffic.zip(told.traffic, |now, before| now - before);
            self.recent = self.recent.faded_with(self.work - told.cpu, more);
        }
        let has_progressed = replace(&mut self.usage, usage) != usage;
        let has_forked = take(&mut self.has_forked);
        self.active = match has_progressed {
            // It has computed before its fork, and now waits for the child, which needs the slot. Just after the fork it is still runnable.
            true if self.living_children == 1
                && usage.may_compute()
                && (has_forked || !is_runnable()) =>
            {
                None
            }
            true => Some(now),
            false => self.active.filter(|at| now < *at + IDLE_AFTER),
        };
        has_progressed
    }

    /// Returns what it is expected to use from now on, given the `typical` run of its program and the `distance` to its host.
    pub(super) fn outlook(&self, typical: Option<Run>, distance: Option<Distance>) -> Usage {
        let (work, mut rate) = (self.work, self.recent.rate());
        let cpu = match typical.filter(|run| run.usage.may_compute()) {
            // Near its usual time it is nearly done. Beyond that it may go on for as long again.
            Some(run) => (run.usage.cpu - work).abs().max(work / 4.0),
            None => LIFETIME * work,
        };
        let usual = typical.filter(|run| work <= USUAL * run.usage.cpu);
        match distance {
            _ if let Some(run) = typical.filter(|_| self.is_newborn()) => rate = run.usage.rate(),
            // Programs read their inputs first, and the first on a host fills its caches: early samples overstate the traffic.
            Some(distance) => {
                let cold = distance.cold_round_trips();
                let is_usual = |run: &Run| {
                    self.usage.traffic.round_trips <= cold + USUAL * run.usage.traffic.round_trips
                };
                if let Some(run) = usual.filter(is_usual) {
                    rate = rate.zip(run.usage.rate(), f64::min);
                }
            }
            // The estimate at home misses many calls.
            None if work - self.work_at_arrival < TRUSTED_SECONDS => {
                let of_program = usual.filter(|run| run.is_measured).map(|run| run.usage);
                if let Some(counted) = self.last_stay.or(of_program) {
                    rate = rate.zip(counted.rate(), f64::max);
                }
            }
            None => {}
        }
        let cpu = cpu.max(distance::START);
        Usage {
            cpu,
            traffic: rate.times(cpu),
            children: 0.0,
            ..self.usage
        }
    }

    /// Returns its whole run. One that has come `home` would have gone on as it did on its host, unless it has only just
    /// started there as the `first` of its program: then it has filled the caches.
    pub(super) fn run(&self, home: NodeId, first: bool) -> Run {
        let stay = self.last_stay.filter(|_| self.place() == home);
        let whole = |stay: Usage| match first && stay.cpu < STARTED_SECONDS {
            true => stay.traffic.zip(self.usage.traffic, f64::max),
            false => stay.rate().times(self.work),
        };
        Run {
            usage: Usage {
                cpu: self.work,
                traffic: stay.map_or(self.usage.traffic, whole),
                ..self.usage
            },
            is_measured: self.place() != home || stay.is_some(),
            files: self.files,
        }
    }
}
