//! What programs need, learned from their runs. A job learns; the node daemon only keeps the result for the next job.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::distance;
use crate::link::Traffic;
use crate::program::Program;
use crate::tuning::{KEPT, RUNS, SERVING_MAX};

/// Most programs that are remembered. Beyond that, those not seen for longest are forgotten.
pub const PROGRAMS_MAX: usize = 4096;
/// Upper limits of what a program can need: CPU time in seconds, memory in bytes.
const CPU_MAX: f64 = 1e9;
const MEMORY_MAX: u64 = 1 << 60;
/// Least CPU time in seconds by which traffic is divided.
const CPU_MIN: f64 = 0.001;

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
    pub(crate) fn computes(&self) -> bool {
        self.margin() >= 0.0
    }

    /// The CPU seconds by which that is so.
    pub(crate) fn margin(&self) -> f64 {
        SERVING_MAX * self.cpu - distance::serving(1.0 + self.children, &self.traffic)
    }

    /// Whether it would be worth a host if it had no traffic.
    pub fn may_compute(&self) -> bool {
        let traffic = Traffic::default();
        Usage { traffic, ..*self }.computes()
    }

    /// Traffic for each second of CPU time. Hosts count in ticks, so a guest that only makes calls may show none.
    pub(crate) fn rate(&self) -> Traffic {
        self.traffic.per(self.cpu.max(distance::START))
    }

    /// Lets this fade, and adds so much `cpu` time and `traffic`.
    pub(crate) fn faded_with(&self, cpu: f64, traffic: Traffic) -> Usage {
        let add = |old: f64, more: f64| KEPT * old + more.max(0.0);
        Usage {
            cpu: add(self.cpu, cpu),
            traffic: self.traffic.zip(traffic, add),
            ..Usage::default()
        }
    }
}

/// A run that is over.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Run {
    /// What it has used.
    pub usage: Usage,
    /// Whether its traffic was counted on a host.
    pub is_measured: bool,
    /// Size of its mapped files in bytes; 0 if that is not known.
    pub files: u64,
}

/// Returns the memory to expect after a run that has `used` so much. Too little is worse than too much: it rises at once, and falls slowly.
pub(crate) fn next_peak(expected: u64, used: u64) -> u64 {
    used.max(expected - expected / u64::from(RUNS))
}

/// The runs of one program, or of all programs of one executable.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Record {
    /// Their mean.
    pub(crate) typical: Run,
    /// Those of the present job, and those of them on a host. What earlier jobs have shown counts only until there is one.
    pub(crate) runs: u32,
    pub(crate) measured_runs: u32,
}

impl Record {
    pub(crate) fn add(&mut self, run: Run) {
        self.runs = (self.runs + 1).min(RUNS);
        self.measured_runs = (self.measured_runs + u32::from(run.is_measured)).min(RUNS);
        let mean_of = |runs| move |old: f64, new: f64| old + (new - old) / f64::from(runs);
        let (old, new) = (self.typical.usage, run.usage);
        let traffic = match (run.is_measured, self.typical.is_measured) {
            // The first run on a host has filled its caches, so the second one replaces it.
            (true, _) => old
                .traffic
                .zip(new.traffic, mean_of(self.measured_runs.max(2) - 1)),
            (false, false) => old.traffic.zip(new.traffic, mean_of(self.runs)),
            // An estimate does not replace a count. But this job's runs may be longer than the last job's.
            (false, true) if self.runs == 1 => old.rate().times(new.cpu),
            (false, true) => old.traffic,
        };
        self.typical = Run {
            usage: Usage {
                cpu: mean_of(self.runs)(old.cpu, new.cpu),
                memory: next_peak(old.memory, new.memory),
                inherited: 0,
                traffic,
                children: mean_of(self.runs)(old.children, new.children),
            },
            is_measured: self.typical.is_measured || run.is_measured,
            files: if run.files > 0 {
                run.files
            } else {
                self.typical.files
            },
        };
    }
}

/// Source of the traffic of an [`Entry`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Basis {
    /// The program has run only at home.
    #[default]
    #[serde(alias = "guess")]
    Estimate,
    /// It has run on a host.
    Measurement,
}

/// One program's record, as it is stored and sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    executable: u64,
    shape: u64,
    cpu: f64,
    memory: u64,
    /// Round trips for each second of `cpu`.
    calls: f64,
    // Earlier releases have not stored all of the following.
    #[serde(default)]
    outbound: f64,
    #[serde(default)]
    inbound: f64,
    #[serde(default)]
    files: u64,
    #[serde(default)]
    basis: Basis,
    #[serde(default)]
    children: f64,
    /// For how many more jobs it stays at home, because it has been dropped as a task.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) barred: u8,
}

fn is_zero(count: &u8) -> bool {
    *count == 0
}

impl Entry {
    pub(crate) fn new(program: Program, record: &Record) -> Entry {
        let Run {
            usage,
            is_measured,
            files,
        } = record.typical;
        let mut rate = usage.traffic.per(usage.cpu.max(CPU_MIN));
        // A count that keeps a program at home is never repeated, although cold caches may have caused it. So each such job halves it.
        if is_measured && record.measured_runs == 0 {
            rate = rate.per(2.0);
        }
        Entry {
            executable: program.executable,
            shape: program.shape,
            cpu: usage.cpu,
            memory: usage.memory,
            calls: rate.round_trips,
            outbound: rate.outbound,
            inbound: rate.inbound,
            files,
            basis: match is_measured {
                true => Basis::Measurement,
                false => Basis::Estimate,
            },
            children: usage.children,
            barred: 0,
        }
    }

    /// The entry of a program that has had one `run`.
    pub fn of_run(program: Program, run: Run) -> Entry {
        let mut record = Record::default();
        record.add(run);
        Entry::new(program, &record)
    }

    /// The memory that the program is expected to need, in bytes.
    pub fn memory(&self) -> u64 {
        self.memory
    }

    /// The program whose runs the entry describes.
    pub fn program(&self) -> Program {
        Program {
            executable: self.executable,
            shape: self.shape,
        }
    }

    fn rate(&self) -> Traffic {
        Traffic {
            round_trips: self.calls,
            outbound: self.outbound,
            inbound: self.inbound,
        }
    }

    /// The record with which a job begins.
    pub(crate) fn record(&self) -> Record {
        let usage = Usage {
            cpu: self.cpu,
            memory: self.memory,
            inherited: 0,
            traffic: self.rate().times(self.cpu.max(CPU_MIN)),
            children: self.children,
        };
        Record {
            typical: Run {
                usage,
                is_measured: self.basis == Basis::Measurement,
                files: self.files,
            },
            ..Record::default()
        }
    }

    /// The same on a core that takes `factor` times as long.
    fn slowed(&self, factor: f64) -> Entry {
        Entry {
            cpu: self.cpu * factor,
            calls: self.calls / factor,
            outbound: self.outbound / factor,
            inbound: self.inbound / factor,
            ..*self
        }
    }

    /// Whether a run can have needed this.
    fn is_sane(&self) -> bool {
        [self.cpu, self.children]
            .iter()
            .all(|it| (0.0..=CPU_MAX).contains(it))
            && self.rate().is_sane()
            && self.memory.max(self.files) <= MEMORY_MAX
    }
}

/// What the jobs of one home have learned, with CPU times at reference speed.
#[derive(Debug, Clone, Default)]
pub struct Learned {
    /// Each with the number of its last change.
    programs: HashMap<Program, (u64, Entry)>,
    changes: u64,
}

impl Learned {
    /// Restores what [`entries`](Self::entries) has returned.
    pub fn of(entries: &[Entry]) -> Learned {
        let mut learned = Learned::default();
        learned.keep(entries, 1.0);
        learned
    }

    /// Keeps the entries of a job whose home has this `speed`. Of too many the last are taken, and none with figures that no run can have.
    pub fn keep(&mut self, entries: &[Entry], speed: f64) {
        let last = &entries[entries.len().saturating_sub(PROGRAMS_MAX)..];
        for entry in last
            .iter()
            .map(|it| it.slowed(speed))
            .filter(Entry::is_sane)
        {
            self.changes += 1;
            self.programs.insert(entry.program(), (self.changes, entry));
        }
        if self.programs.len() > PROGRAMS_MAX {
            let recent = self.changes - PROGRAMS_MAX as u64 / 2;
            self.programs.retain(|_, (change, _)| *change > recent);
        }
    }

    /// Returns so many of the latest entries, for a job whose home has this `speed`.
    pub fn latest(&self, count: usize, speed: f64) -> Vec<Entry> {
        let mut all = Vec::from_iter(self.programs.values());
        all.sort_unstable_by_key(|(change, _)| *change);
        let last = &all[all.len().saturating_sub(count)..];
        Vec::from_iter(last.iter().map(|(_, entry)| entry.slowed(1.0 / speed)))
    }

    /// All entries for storage, the oldest first.
    pub fn entries(&self) -> Vec<Entry> {
        self.latest(PROGRAMS_MAX, 1.0)
    }

    /// While this number is unchanged, so is everything else.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Number of programs that are remembered.
    pub fn programs(&self) -> usize {
        self.programs.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn run(cpu: f64, memory: u64, round_trips: f64, is_measured: bool) -> Run {
        let traffic = Traffic::of_round_trips(round_trips);
        Run {
            usage: Usage {
                cpu,
                memory,
                traffic,
                ..Usage::default()
            },
            is_measured,
            files: 0,
        }
    }

    fn entry(number: usize, run: Run) -> Entry {
        let mut record = Record::default();
        record.add(run);
        Entry::new(Program::new::<&str>(&number.to_le_bytes(), &[]), &record)
    }

    proptest! {
        /// Any figures, sensible or not.
        #[test]
        fn stored_needs_are_restored(
            runs in proptest::collection::vec((0..9_usize, any::<f64>(), any::<u64>(), any::<f64>(), 0..3_u8), 0..40)
        ) {
            let entries = runs.into_iter().map(|(number, cpu, memory, calls, kind)| match kind {
                0 => entry(number, run(cpu, memory, calls, true)),
                // A random number of that type is hardly ever one that a run can have.
                _ => entry(number, run(cpu.abs() % 1e3, memory >> 24, calls.abs() % 1e6, false)),
            });
            let entries = Learned::of(&Vec::from_iter(entries)).entries();
            prop_assert_eq!(Learned::of(&entries).entries(), entries);
        }
    }

    #[test]
    fn nothing_is_taken_in_that_no_run_can_have() {
        let odd = [
            run(-1.0, 1, 0.0, false),
            run(f64::NAN, 1, 0.0, false),
            run(1.0, u64::MAX, 0.0, false),
            run(1.0, 1, f64::INFINITY, true),
        ];
        assert_eq!(Learned::of(&odd.map(|it| entry(0, it))).programs(), 0);
    }

    #[test]
    fn the_number_of_programs_is_bounded_and_the_oldest_go() {
        let many =
            Vec::from_iter((0..PROGRAMS_MAX + 5).map(|it| entry(it, run(1.0, 1, 0.0, false))));
        let mut learned = Learned::of(&many);
        assert_eq!(learned.entries(), many[5..]);
        learned.keep(&many[..1], 1.0);
        assert!(learned.programs() < PROGRAMS_MAX);
        assert_eq!(
            learned.latest(2, 1.0),
            [many[PROGRAMS_MAX + 4].clone(), many[0].clone()]
        );
    }

    #[test]
    fn cpu_time_is_stored_at_reference_speed() {
        let mut learned = Learned::default();
        learned.keep(&[entry(0, run(4.0, 1, 100.0, true))], 0.5);
        assert_eq!(
            learned.entries()[0].record().typical,
            run(2.0, 1, 100.0, true)
        );
        assert_eq!(
            learned.latest(1, 2.0)[0].record().typical,
            run(1.0, 1, 100.0, true)
        );
    }

    #[test]
    fn memory_rises_at_once_and_a_count_outlasts_estimates() {
        let mut record = Record::default();
        let mut after = |run| {
            record.add(run);
            let usage = record.typical.usage;
            (usage.cpu, usage.memory, usage.traffic.round_trips)
        };
        assert_eq!(after(run(4.0, 800, 10.0, false)), (4.0, 800, 10.0));
        assert_eq!(after(run(8.0, 8000, 500.0, true)), (6.0, 8000, 500.0));
        assert_eq!(after(run(3.0, 80, 10.0, false)), (5.0, 7500, 500.0));
    }

    #[test]
    fn a_count_fades_with_each_job_that_does_not_repeat_it() {
        let mut stored = entry(0, run(1.0, 1, 800.0, true));
        for calls in [400.0, 200.0] {
            let mut record = stored.record();
            (0..5).for_each(|_| record.add(run(2.0, 1, 0.0, false)));
            stored = Entry::new(stored.program(), &record);
            assert_eq!((stored.cpu, stored.calls), (2.0, calls));
        }
    }
}
