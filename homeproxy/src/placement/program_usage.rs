//! Adds up what a program has used on all nodes, for the slots to learn from at its end. Hosts report the figures of their kernels.

use std::collections::HashMap;

use cluster::learned::Usage;
use cluster::link::Traffic;
use image::process_state::cpu_time::Spent;
use node::resources::io_calls;

use crate::process::deputy::Deputy;

/// What one process has used for the program that it executes.
#[derive(Debug, Default, Clone, PartialEq)]
struct Run {
    /// CPU time that the kernel here had counted when it left home.
    at_home_ns: u64,
    /// CPU time on hosts; `None`: it has not been on any.
    away_ns: Option<u64>,
    /// Most memory on any host, in bytes.
    peak_bytes: u64,
    /// Traffic on hosts that it has left.
    traffic: Traffic,
    /// Estimated traffic of the time before it first left home.
    estimate: Traffic,
    /// Number of bodies of its earlier programs whose end has not been reported yet.
    former: u32,
}

/// The runs of a job's processes that have left home.
#[derive(Default)]
pub(crate) struct Needs(HashMap<i32, Run>);

impl Needs {
    /// A process has executed another program. `was_guest`: the CPU time of its previous body is still to be reported.
    pub(crate) fn executed(&mut self, pid: i32, was_guest: bool) {
        let former = self
            .0
            .remove(&pid)
            .map_or(0, |run| run.former)
            .saturating_add(was_guest.into());
        if former > 0 {
            self.run(pid).former = former;
        }
    }

    /// A process leaves home, where it has used this time since it began.
    pub(crate) fn departs(&mut self, pid: i32, used: Spent) {
        let run = self.run(pid);
        run.at_home_ns = used.total_ns();
        if run.away_ns.is_none() {
            run.estimate = io_calls::at_home(pid);
        }
    }

    /// A process has left a host, with its CPU time and its traffic there.
    pub(crate) fn left(&mut self, pid: i32, used: Spent, traffic: Traffic) {
        let run = self.run(pid);
        run.away_ns = Some(run.away_ns.unwrap_or(0).saturating_add(used.total_ns()));
        run.traffic = run.traffic + traffic;
    }

    /// Takes in a host's report about a body that has ended, or is about to leave.
    pub(crate) fn used(&mut self, pid: i32, used: Spent) {
        let run = self.run(pid);
        if run.former > 0 {
            run.former -= 1;
            return;
        }
        run.peak_bytes = run.peak_bytes.max(used.counts.peak_bytes);
        self.left(pid, used, Traffic::default());
    }

    /// A guest has ended, and its host has reported everything. Returns what its program has used.
    pub(crate) fn ended_away(&mut self, deputy: &Deputy) -> Usage {
        let run = self.0.remove(&deputy.pid).unwrap_or_default();
        Usage {
            cpu: run.at_home_ns.saturating_add(run.away_ns.unwrap_or(0)) as f64 / 1e9,
            memory: run.peak_bytes,
            traffic: run.estimate + run.traffic + deputy.traffic().totals().recurring(),
            ..Usage::default()
        }
    }

    /// The same for a process that is about to end at home, with the time and the memory that it has used there.
    pub(crate) fn ends_here(&mut self, pid: i32, cpu: f64, peak_bytes: u64) -> Usage {
        let run = self.0.remove(&pid).unwrap_or_default();
        Usage {
            cpu: cpu + run.away_ns.unwrap_or(0) as f64 / 1e9,
            memory: peak_bytes.max(run.peak_bytes),
            // The kernel's counts include the calls that the process has forwarded.
            traffic: io_calls::at_home(pid).zip(run.traffic, f64::max),
            ..Usage::default()
        }
    }

    /// A process is gone.
    pub(crate) fn forget(&mut self, pid: i32) {
        self.0.remove(&pid);
    }

    fn run(&mut self, pid: i32) -> &mut Run {
        self.0.entry(pid).or_default()
    }
}

/// Estimates the size of the files that process `pid` has mapped at home: their code, and half as much data.
pub(crate) fn mapped_bytes(pid: i32) -> u64 {
    let status = sys::proc_text::status(pid);
    let size = |name| sys::proc_text::size_field(&status, name);
    let code: u64 = ["VmExe:", "VmLib:"].into_iter().filter_map(size).sum();
    code + code / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const PID: i32 = 7;

    fn with_peak(mut used: Spent, bytes: u64) -> Spent {
        used.counts.peak_bytes = bytes;
        used
    }

    fn second(n: u64) -> Spent {
        Spent {
            user_ns: n * 1_000_000_000,
            system_ns: 0,
            counts: Default::default(),
        }
    }

    #[test]
    fn all_that_a_process_has_used_anywhere_is_added_up() {
        let mut needs = Needs::default();
        needs.departs(PID, second(1));
        // The process leaves a host, whose report may arrive before its image or after it.
        needs.used(PID, with_peak(Spent::default(), 300));
        needs.left(PID, second(2), Traffic::of_round_trips(10.0));
        needs.left(PID, second(3), Traffic::of_round_trips(5.0));
        needs.used(PID, with_peak(second(4), 200));
        let run = needs.0.get(&PID).unwrap();
        assert_eq!(run.at_home_ns, 1_000_000_000);
        let away = Some(9_000_000_000);
        assert_eq!(
            (&run.away_ns, run.peak_bytes, run.traffic.round_trips),
            (&away, 300, 15.0)
        );
        needs.forget(PID);
        assert!(needs.0.is_empty());
    }

    #[test]
    fn usage_of_earlier_programs_does_not_count() {
        let mut needs = Needs::default();
        needs.left(PID, second(9), Traffic::of_round_trips(99.0));
        // Two programs one after the other, before any report.
        for _ in 0..2 {
            needs.executed(PID, true);
        }
        needs.used(PID, with_peak(second(5), 500));
        needs.used(PID, with_peak(second(6), 600));
        needs.used(PID, with_peak(second(1), 100));
        let expected = Run {
            away_ns: Some(1_000_000_000),
            peak_bytes: 100,
            ..Run::default()
        };
        assert_eq!(needs.0.get(&PID), Some(&expected));
        needs.executed(PID, false);
        assert!(needs.0.is_empty());
    }

    #[test]
    fn figures_of_hosts_do_not_overflow() {
        let mut needs = Needs::default();
        let much = Spent {
            user_ns: u64::MAX,
            system_ns: u64::MAX,
            counts: Default::default(),
        };
        for _ in 0..2 {
            needs.left(PID, much, Traffic::default());
            needs.used(PID, with_peak(much, u64::MAX));
        }
        assert_eq!(needs.0.get(&PID).unwrap().away_ns, Some(u64::MAX));
    }
}
