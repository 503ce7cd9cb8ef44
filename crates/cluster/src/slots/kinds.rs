//! Which programs of a job compute, as far as its own processes and earlier jobs have shown.

use std::collections::{BTreeSet, HashMap};
use std::mem::take;

use super::Pid;
use crate::distance;
use crate::learned::{Entry, PROGRAMS_MAX, Record, Run, Usage};
use crate::program::{Executable, Program};
use crate::tuning::{LONG_SECONDS, RUNS, STARTED_SECONDS, TRUSTED_SECONDS};

/// What is expected of a new process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Expected {
    Unknown,
    /// It is short, sleeps, or starts others.
    Helper,
    /// It needs a core of home: it mostly makes system calls, or cannot be a task.
    MakesCalls(Usage),
    Computes(Usage),
}

/// A program stays at home when so many more of its tasks have been dropped than committed, also in so many later jobs.
const DROPS_MAX: f64 = 3.0;
const BARRED_JOBS: u8 = 16;

/// The runs of one program, or of all programs of one executable.
#[derive(Debug, Clone, Default)]
struct Kind {
    /// `None`: no run has ended.
    record: Option<Record>,
    /// What the last probe had used that has slept, forked, or mostly made calls.
    failed_probe: Option<Usage>,
    /// The last living process that was seen to compute.
    witness: Option<Pid>,
    /// Whether a run has shown that it cannot be a task.
    is_kept: bool,
    /// See [`Entry::barred`].
    barred: u8,
    /// How many more of its tasks have been dropped than committed.
    drops: f64,
    /// Whether a run was long enough for the next to be worth a host, perhaps.
    is_doubted: bool,
    /// The margins of its runs as tasks, and the most bytes of files that one of their descendants has mapped.
    earned: f64,
    files_below: u64,
}

impl Kind {
    fn has_run(&self) -> bool {
        self.record.is_some_and(|record| record.runs > 0)
    }

    /// Returns the mean of its runs. That of earlier jobs counts only if a host has confirmed it.
    fn mean(&self) -> Option<Usage> {
        let typical = self.record?.typical;
        (self.has_run() || typical.is_measured).then_some(typical.usage)
    }

    /// Returns what its next run will use, if it computes.
    fn computing(&self, usage_of: impl Fn(Pid) -> Option<Usage>) -> Option<Usage> {
        if let Some(mean) = self.mean().filter(Usage::computes) {
            return Some(mean);
        }
        let shown = usage_of(self.witness?)?;
        let is_count =
            |run: &Run| run.is_measured && run.usage.may_compute() && shown.cpu < TRUSTED_SECONDS;
        let is_refuted = self.record.is_some_and(|record| is_count(&record.typical));
        (!is_refuted).then_some(Usage {
            cpu: shown.cpu.max(LONG_SECONDS),
            inherited: 0,
            ..shown
        })
    }
}

/// The programs that a job knows.
#[derive(Debug, Clone, Default)]
pub(super) struct Kinds {
    programs: HashMap<Program, Kind>,
    executables: HashMap<Executable, Kind>,
    /// The programs whose records the node daemon is to keep, and has not got yet.
    lessons: BTreeSet<Program>,
}

impl Kinds {
    fn of(&mut self, program: Program) -> [&mut Kind; 2] {
        if self.programs.len() >= PROGRAMS_MAX {
            *self = Kinds::default();
        }
        let of_executable = self.executables.entry(program.executable()).or_default();
        [self.programs.entry(program).or_default(), of_executable]
    }

    pub(super) fn remember(&mut self, entries: &[Entry]) {
        for entry in entries.iter().take(PROGRAMS_MAX / 2) {
            let kind = self.programs.entry(entry.program()).or_default();
            kind.record.get_or_insert_with(|| entry.record());
            kind.is_kept |= entry.barred > 0;
            kind.barred = kind.barred.max(entry.barred.saturating_sub(1));
        }
    }

    pub(super) fn take_lessons(&mut self) -> Vec<Entry> {
        let entry = |program| match self.programs.get(&program)? {
            // Unless it is barred, the next job finds out again why.
            Kind {
                is_kept: true,
                barred,
                ..
            } => {
                let mut entry = Entry::new(program, &Record::default());
                entry.barred = *barred;
                Some(entry)
            }
            kind => Some(Entry::new(program, &kind.record?)),
        };
        take(&mut self.lessons)
            .into_iter()
            .filter_map(entry)
            .collect()
    }

    /// Adds a run. It `is_lesson` if the next job is to know of it.
    pub(super) fn add_run(&mut self, program: Program, run: Run, is_lesson: bool) {
        for kind in self.of(program) {
            kind.record.get_or_insert_default().add(run);
        }
        self.lessons.extend(is_lesson.then_some(program));
    }

    /// Adds a run that says nothing about the executable's other programs: that of a fork, or of a whole task.
    pub(super) fn add_special(&mut self, program: Program, run: Run, is_lesson: bool) {
        let [similar, _] = self.of(program);
        similar.record.get_or_insert_default().add(run);
        self.lessons.extend(is_lesson.then_some(program));
    }

    /// Adds a `run` of a program without its children, for the executable's programs that have not run yet.
    pub(super) fn add_to_executable(&mut self, program: Program, run: Run) {
        let [_, any] = self.of(program);
        any.record.get_or_insert_default().add(run);
    }

    /// Records that `program` cannot be a task, and forgets what its children have used.
    pub(super) fn keep(&mut self, program: Program) {
        let [similar, _] = self.of(program);
        if !std::mem::replace(&mut similar.is_kept, true) && similar.record.take().is_some() {
            self.lessons.insert(program);
        }
    }

    /// Records that a task of `program` is committed. That counts for little if its children could be tasks instead:
    /// those of ccache have none of its conflicts.
    pub(super) fn add_commit(&mut self, program: Program) {
        let [similar, _] = self.of(program);
        similar.drops -= if similar.files_below > 0 { 0.05 } else { 1.0 };
    }

    /// Records that a task of `program` is dropped. Returns whether the program is barred from now on.
    pub(super) fn add_drop(&mut self, program: Program, is_by_rule: bool) -> bool {
        let [similar, _] = self.of(program);
        similar.drops += if is_by_rule { DROPS_MAX } else { 1.0 };
        let is_barred = similar.drops >= DROPS_MAX;
        similar.barred = if is_barred {
            BARRED_JOBS
        } else {
            similar.barred
        };
        self.lessons.extend(is_barred.then_some(program));
        is_barred
    }

    /// Whether `program`, or the program of which it is a fork, has been dropped too often.
    pub(super) fn is_barred(&self, program: Program) -> bool {
        let is_barred = |it| self.programs.get(&it).is_some_and(|kind| kind.barred > 0);
        is_barred(program) || is_barred(program.forked())
    }

    pub(super) fn is_kept(&self, program: Program) -> bool {
        self.programs.get(&program).is_some_and(|kind| kind.is_kept)
    }

    /// Records that short runs of `program` are no guide to its next.
    pub(super) fn doubt(&mut self, program: Program) {
        let [similar, _] = self.of(program);
        similar.is_doubted = true;
    }

    /// Adds the `usage` of a tree of `program`, one of whose descendants has mapped so many bytes of `files`.
    pub(super) fn add_earnings(&mut self, program: Program, usage: &Usage, files: u64) {
        let [similar, _] = self.of(program);
        similar.earned += usage.margin().max(0.0);
        similar.files_below = similar.files_below.max(files);
    }

    /// Whether the runs of `program` so far, and a few more with this `usage`, pay for copying its code. `has_own`: a
    /// host has that of its own executable.
    pub(super) fn pays_for_code(&self, program: Program, usage: &Usage, has_own: bool) -> bool {
        let files = |kind: &Kind| Some(kind.record?.typical.files).filter(|bytes| *bytes > 0);
        let similar = self.programs.get(&program);
        // The runs of a program count with their descendants, and those of an executable without.
        let own = self.executables.get(&program.executable()).and_then(files);
        let all = similar.and_then(files).or(own).unwrap_or(0);
        let lacking = match has_own {
            true => all.saturating_sub(own.unwrap_or(all)),
            false => all,
        };
        let (earned, below) = similar.map_or((0.0, 0), |kind| (kind.earned, kind.files_below));
        earned + f64::from(RUNS) * usage.margin() >= distance::serving_code(below.max(lacking))
    }

    pub(super) fn is_doubted(&self, program: Program) -> bool {
        (self.programs.get(&program)).is_some_and(|kind| kind.is_doubted)
    }

    pub(super) fn add_failed_probe(&mut self, program: Program, usage: Usage) {
        let [similar, _] = self.of(program);
        similar.failed_probe = Some(usage);
    }

    /// Records that process `pid` computes, and has used `cpu` seconds.
    pub(super) fn add_witness(&mut self, program: Program, pid: Pid, cpu: f64) {
        let kinds = self.of(program);
        // Among short runs, one may be a little longer by chance.
        if !kinds[0].has_run() || cpu >= STARTED_SECONDS {
            let told = if kinds[0].is_kept { 1 } else { 2 };
            (kinds.into_iter().take(told)).for_each(|kind| kind.witness = Some(pid));
        }
    }

    /// Whether a host has had a run of `program` in this job.
    pub(super) fn has_run_on_host(&self, program: Program) -> bool {
        let record = self.programs.get(&program).and_then(|kind| kind.record);
        record.is_some_and(|record| record.measured_runs > 0)
    }

    /// Returns the mean of the runs of `program` that have ended, also in earlier jobs.
    pub(super) fn typical(&self, program: Program) -> Option<Run> {
        Some(self.programs.get(&program)?.record?.typical)
    }

    /// Judges by runs with similar arguments, or else by all of the executable if it `may_guess`. `usage_of` describes a process that still computes.
    pub(super) fn expect(
        &self,
        program: Program,
        may_guess: bool,
        usage_of: impl Fn(Pid) -> Option<Usage>,
    ) -> Expected {
        let similar = self.programs.get(&program);
        if let Some(usage) = similar.and_then(|it| it.computing(&usage_of)) {
            return Expected::Computes(usage);
        }
        match similar.and_then(|it| it.mean().or(it.failed_probe)) {
            Some(usage) if usage.may_compute() => Expected::MakesCalls(usage),
            Some(_) => Expected::Helper,
            // Short runs say nothing about other arguments: compilers are first asked for their version.
            None if similar.is_some_and(|it| it.is_kept) => Expected::Unknown,
            None => (self.executables.get(&program.executable()))
                .filter(|_| may_guess)
                .and_then(|any| any.computing(usage_of))
                .map_or(Expected::Unknown, Expected::Computes),
        }
    }
}
