//! Which programs of a job compute, as far as its own processes have shown.

use std::collections::HashMap;

use super::Pid;
use crate::distance;
use crate::link::Traffic;
use crate::program::{Executable, PROGRAMS_MAX, Program};

/// Runs that a mean covers.
const RUNS: u32 = 16;
/// CPU time that is assumed of a program which computes and has never ended, in seconds.
pub(super) const LONG_SECONDS: f64 = 1.0;
/// CPU time in seconds after which a process is past its start: its calls are typical, and it is worth a move.
pub(super) const STARTED_SECONDS: f64 = 0.2;

/// What one run of a program has used.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Usage {
    /// CPU time in seconds.
    pub cpu: f64,
    /// Memory in bytes.
    pub memory: u64,
    /// The part of that memory which it has in common with its forked siblings. A host needs that once for all of them.
    pub inherited: u64,
    /// Traffic as a guest: counted on a host, estimated at home.
    pub traffic: Traffic,
    /// Children that it has started.
    pub children: f64,
}

impl Usage {
    /// Whether serving the run as a guest costs home less than half of what running it does.
    pub(super) fn computes(&self) -> bool {
        self.cpu >= 2.0 * distance::serving(1.0 + self.children, &self.traffic)
    }

    /// Lets this fade, and adds the CPU time and the traffic between two samples.
    pub(super) fn faded_with(&self, before: &Usage, after: &Usage) -> Usage {
        const KEPT: f64 = 0.8;
        let add = |old: f64, more: f64| KEPT * old + more.max(0.0);
        Usage {
            // Hosts count in ticks, so a guest that only makes calls may show none.
            cpu: add(self.cpu, after.cpu - before.cpu).max(distance::START),
            traffic: self.traffic.zip(
                after
                    .traffic
                    .zip(before.traffic, |after, before| after - before),
                add,
            ),
            ..Usage::default()
        }
    }

    /// Whether it would be worth a host if it had no traffic.
    pub fn may_compute(&self) -> bool {
        let traffic = Traffic::default();
        Usage { traffic, ..*self }.computes()
    }
}

/// Returns the memory to expect after a run that has `used` so much. Too little is worse than too much: it rises at once, and falls slowly.
pub(super) fn next_peak(expected: u64, used: u64) -> u64 {
    used.max(expected - expected / u64::from(RUNS))
}

/// What is expected of a new process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Expected {
    Unknown,
    /// It is short, sleeps, or starts others.
    Helper,
    /// It needs a core, but mostly for system calls, so it needs one of home.
    MakesCalls(Usage),
    Computes(Usage),
}

/// The runs of one program, or of all programs of one executable.
#[derive(Debug, Clone, Default)]
struct Kind {
    mean: Usage,
    runs: u32,
    /// Those of them on a host.
    remote_runs: u32,
    /// What the last probe had used that has slept, forked, or mostly made calls.
    failed_probe: Option<Usage>,
    /// The last living process that was seen to compute.
    witness: Option<Pid>,
}

impl Kind {
    fn add(&mut self, run: Usage, is_remote: bool) {
        self.runs = (self.runs + 1).min(RUNS);
        self.remote_runs = (self.remote_runs + u32::from(is_remote)).min(RUNS);
        let mean_of = |runs| move |old: f64, new: f64| old + (new - old) / f64::from(runs);
        let old = self.mean;
        self.mean = Usage {
            inherited: 0,
            cpu: mean_of(self.runs)(old.cpu, run.cpu),
            children: mean_of(self.runs)(old.children, run.children),
            memory: next_peak(old.memory, run.memory),
            traffic: match (is_remote, self.remote_runs) {
                (true, runs) => old.traffic.zip(run.traffic, mean_of(runs)),
                (false, 0) => old.traffic.zip(run.traffic, mean_of(self.runs)),
                (false, _) => old.traffic,
            },
        };
    }

    /// Returns what its next run will use, if it computes.
    fn computing(&self, usage_of: impl Fn(Pid) -> Option<Usage>) -> Option<Usage> {
        if self.mean.computes() {
            return Some(self.mean);
        }
        let shown = usage_of(self.witness?)?;
        Some(Usage {
            cpu: shown.cpu.max(LONG_SECONDS),
            inherited: 0,
            ..shown
        })
    }
}

/// The programs that a job has run.
#[derive(Debug, Clone, Default)]
pub(super) struct Kinds {
    programs: HashMap<Program, Kind>,
    executables: HashMap<Executable, Kind>,
}

impl Kinds {
    fn of(&mut self, program: Program) -> [&mut Kind; 2] {
        if self.programs.len() >= PROGRAMS_MAX {
            *self = Kinds::default();
        }
        let of_executable = self.executables.entry(program.executable()).or_default();
        [self.programs.entry(program).or_default(), of_executable]
    }

    pub(super) fn add_run(&mut self, program: Program, run: Usage, is_remote: bool) {
        for kind in self.of(program) {
            kind.add(run, is_remote);
        }
    }

    pub(super) fn add_failed_probe(&mut self, program: Program, usage: Usage) {
        let [similar, _] = self.of(program);
        similar.failed_probe = Some(usage);
    }

    /// Records that process `pid` computes, and has used `cpu` seconds.
    pub(super) fn add_witness(&mut self, program: Program, pid: Pid, cpu: f64) {
        let kinds = self.of(program);
        // Among short runs, one may be a little longer by chance.
        if kinds[0].runs == 0 || cpu >= STARTED_SECONDS {
            kinds.into_iter().for_each(|kind| kind.witness = Some(pid));
        }
    }

    /// Judges by runs with similar arguments, or else by all of the executable. `usage_of` describes a process that still computes.
    pub(super) fn expect(
        &self,
        program: Program,
        usage_of: impl Fn(Pid) -> Option<Usage>,
    ) -> Expected {
        let Some(similar) = self.programs.get(&program) else {
            // Short runs say nothing about other arguments: compilers are first asked for their version.
            let any = self.executables.get(&program.executable());
            return any
                .and_then(|any| any.computing(usage_of))
                .map_or(Expected::Unknown, Expected::Computes);
        };
        if let Some(usage) = similar.computing(usage_of) {
            return Expected::Computes(usage);
        }
        let known = match similar.runs {
            0 => similar.failed_probe,
            _ => Some(similar.mean),
        };
        match known {
            None => Expected::Unknown,
            Some(usage) if usage.may_compute() => Expected::MakesCalls(usage),
            Some(_) => Expected::Helper,
        }
    }
}
