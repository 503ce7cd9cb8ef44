//! Needs of the job's programs: recorded for each process while it lives, and reported at its end
//! to the node daemon, which learns from them where such programs had better run.
//!
//! The needs of a program that has ended on a host come from that host's kernel. The tracer does
//! not wait for the daemon: a thread of its own sends the reports.

use std::collections::{BTreeMap, HashMap};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender, TrySendError};
use std::time::{Duration, Instant};

use cluster::link::Traffic;
use cluster::slots::Usage;
use image::process_state::cpu_time::CpuTime;
use node::api::daemon::{self, Client, Request};
use node::resources::io_calls;
use sys::proc_text::status_field;
use sys::thread::SMALL_STACK_BYTES;

use crate::placement::ask_daemon;
use crate::process::deputy::Deputy;

/// Most runs that wait to be reported. Further ones are dropped, and the daemon does not learn of
/// them.
const WAITING_MAX: usize = 256;
/// Most reports in one batch; a batch is sent after `GATHER` at the latest.
const TOLD_MAX: usize = 64;
const GATHER: Duration = Duration::from_millis(50);
/// Longest time that the daemon may take for that.
const TELL_TIMEOUT: Duration = Duration::from_millis(100);
/// Longest time that the home proxy lives on for the last ones.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

/// Needs of one process for the program that it executes.
#[derive(Debug, Default, Clone, PartialEq)]
struct Run {
    /// CPU time that the kernel here had counted when it left home.
    at_home_ns: u64,
    /// CPU time by node number.
    away_ns: BTreeMap<u32, u64>,
    /// Most memory on any host, in bytes.
    peak_bytes: u64,
    /// Traffic on hosts that it has left.
    traffic: Traffic,
    /// Estimated traffic of the time before it first left home.
    estimate: Traffic,
    /// Number of bodies of its earlier programs whose end has not been reported yet.
    former: u32,
}

/// Needs of a job's processes.
pub(crate) struct Needs {
    of: HashMap<i32, Run>,
    teller: Teller,
}

/// A process has ended.
pub(crate) struct End<'a> {
    /// The process, which still has its memory's file and arguments.
    pub(crate) pid: i32,
    /// Its deputy; `None`: it was at home.
    pub(crate) deputy: Option<&'a Deputy>,
    /// Size of its mapped files in bytes.
    pub(crate) files: u64,
    /// Names of nodes.
    pub(crate) name: &'a dyn Fn(u32) -> String,
}

impl Needs {
    /// For a job of a cluster, whose daemon learns; for any other job nothing is recorded.
    pub(crate) fn new(is_learned: bool) -> Needs {
        Needs {
            of: HashMap::new(),
            teller: match is_learned {
                true => Teller::Idle,
                false => Teller::None,
            },
        }
    }

    /// A process has executed another program. `was_guest`: the CPU time of its previous body is still to be reported.
    pub(crate) fn executed(&mut self, pid: i32, was_guest: bool) {
        let former = self
            .of
            .remove(&pid)
            .map_or(0, |run| run.former)
            .saturating_add(was_guest.into());
        if former > 0 {
            self.run(pid).former = former;
        }
    }

    /// A process leaves home, where it has used this time since it began.
    pub(crate) fn departs(&mut self, pid: i32, used: CpuTime) {
        let run = self.run(pid);
        run.at_home_ns = used.total_ns();
        if run.away_ns.is_empty() {
            run.estimate = io_calls::at_home(pid);
        }
    }

    /// A process has left node `node`, with its CPU time and its traffic there.
    pub(crate) fn left(&mut self, pid: i32, node: u32, used: CpuTime, traffic: Traffic) {
        let run = self.run(pid);
        let away = run.away_ns.entry(node).or_default();
        *away = away.saturating_add(used.total_ns());
        run.traffic = run.traffic + traffic;
    }

    /// Takes in a host's report about a body that has ended, or is about to leave.
    pub(crate) fn used(&mut self, pid: i32, node: u32, used: CpuTime, peak_bytes: u64) {
        let run = self.run(pid);
        if run.former > 0 {
            run.former -= 1;
            return;
        }
        run.peak_bytes = run.peak_bytes.max(peak_bytes);
        self.left(pid, node, used, Traffic::default());
    }

    /// A process has ended on a host, which has reported everything. Returns what its program has used.
    pub(crate) fn ended_away(&mut self, end: &End<'_>) -> Option<Usage> {
        self.is_learned().then_some(())?;
        let run = self.of.remove(&end.pid).unwrap_or_default();
        Some(self.tell(end, run, 0.0, 0))
    }

    /// The same for one that is about to end at home, with the time used there.
    pub(crate) fn ends_here(&mut self, end: &End<'_>, cpu: f64, peak_bytes: u64) -> Option<Usage> {
        self.is_learned().then_some(())?;
        let run = self.of.remove(&end.pid).unwrap_or_default();
        // The kernel's counts include the calls that the process has forwarded.
        let estimate =
            io_calls::at_home(end.pid).zip(run.traffic, |all, away| (all - away).max(0.0));
        Some(self.tell(
            end,
            Run {
                at_home_ns: 0,
                estimate,
                ..run
            },
            cpu,
            peak_bytes,
        ))
    }

    /// A process is gone.
    pub(crate) fn forget(&mut self, pid: i32) {
        self.of.remove(&pid);
    }

    /// At the end of the job: waits until the daemon has received the reports, but not for ever.
    pub(crate) fn finish(&mut self) {
        self.teller.finish();
    }

    fn is_learned(&self) -> bool {
        !matches!(self.teller, Teller::None)
    }

    fn run(&mut self, pid: i32) -> &mut Run {
        self.of.entry(pid).or_default()
    }

    /// Reports a run.
    fn tell(&mut self, end: &End<'_>, run: Run, cpu: f64, peak_bytes: u64) -> Usage {
        let (executable, arguments) = ask_daemon::program(end.pid);
        let seconds = |ns: u64| ns as f64 / 1e9;
        let away = run.away_ns.iter();
        let last = end
            .deputy
            .map(|deputy| deputy.traffic().totals())
            .unwrap_or_default();
        let run = daemon::Run {
            executable: executable.to_string_lossy().into_owned(),
            arguments,
            cpu: cpu + seconds(run.at_home_ns),
            away: away
                .map(|(node, ns)| ((end.name)(*node), seconds(*ns)))
                .collect(),
            memory: peak_bytes.max(run.peak_bytes),
            traffic: run.estimate + run.traffic + last.recurring(),
            files: end.files,
        };
        let cpu = run.away.iter().fold(run.cpu, |sum, (_, away)| sum + away);
        let usage = Usage {
            inherited: 0,
            cpu,
            memory: run.memory,
            traffic: run.traffic,
            children: 0.0,
        };
        self.teller.tell(run);
        usage
    }
}

/// Estimates the size of the files that process `pid` has mapped at home: their code, and half as much data.
pub(crate) fn mapped_bytes(pid: i32) -> u64 {
    let status = sys::proc_text::status(pid);
    let kib = |name| {
        status_field(&status, name)?
            .split_whitespace()
            .next()?
            .parse::<u64>()
            .ok()
    };
    let code: u64 = ["VmExe:", "VmLib:"].into_iter().filter_map(kib).sum();
    code.saturating_mul(1536)
}

/// The thread that sends the reports.
enum Teller {
    /// No daemon learns from this job.
    None,
    /// No report has been sent yet.
    Idle,
    Works {
        runs: SyncSender<daemon::Run>,
        /// Closed when it has ended.
        over: Receiver<()>,
    },
}

impl Teller {
    fn tell(&mut self, run: daemon::Run) {
        if matches!(self, Teller::Idle) {
            *self = Teller::start();
        }
        let Teller::Works { runs, .. } = self else {
            return;
        };
        if let Err(TrySendError::Full(_)) = runs.try_send(run) {
            tracing::debug!("the node daemon is slow: it does not learn of a run");
        }
    }

    fn start() -> Teller {
        let (runs, waiting) = mpsc::sync_channel(WAITING_MAX);
        let (end, over) = mpsc::channel();
        let started = sys::thread::spawn("program-usage", SMALL_STACK_BYTES, move || {
            let _end: mpsc::Sender<()> = end;
            while let Ok(first) = waiting.recv() {
                let runs = gather(first, &waiting);
                let told = Client::connect()
                    .and_then(|client| client.within(TELL_TIMEOUT)?.tell(&Request::Ran { runs }));
                if let Err(error) = told {
                    tracing::debug!("tell what programs needed: {error:#}");
                }
            }
        });
        match started {
            Ok(_) => Teller::Works { runs, over },
            Err(error) => {
                tracing::warn!("no thread to report program profiles: {error}");
                Teller::None
            }
        }
    }

    fn finish(&mut self) {
        let Teller::Works { runs, over } = std::mem::replace(self, Teller::None) else {
            return;
        };
        drop(runs);
        if let Err(RecvTimeoutError::Timeout) = over.recv_timeout(FINISH_TIMEOUT) {
            tracing::debug!("the node daemon does not learn of the last runs");
        }
    }
}

/// The first of some runs, and those that come soon after it.
fn gather(first: daemon::Run, waiting: &Receiver<daemon::Run>) -> Vec<daemon::Run> {
    let until = Instant::now() + GATHER;
    let mut runs = vec![first];
    while runs.len() < TOLD_MAX {
        let left = until.saturating_duration_since(Instant::now());
        match waiting.recv_timeout(left) {
            Ok(run) => runs.push(run),
            Err(_) => break,
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    const PID: i32 = 7;

    fn second(n: u64) -> CpuTime {
        CpuTime {
            user_ns: n * 1_000_000_000,
            system_ns: 0,
        }
    }

    #[test]
    fn all_that_a_process_has_used_anywhere_is_added_up() {
        let mut needs = Needs::new(true);
        needs.departs(PID, second(1));
        // The process leaves node 2, whose report may arrive before its image or after it.
        needs.used(PID, 2, CpuTime::default(), 300);
        needs.left(PID, 2, second(2), Traffic::of_round_trips(10.0));
        needs.left(PID, 3, second(3), Traffic::of_round_trips(5.0));
        needs.used(PID, 3, second(4), 200);
        let run = needs.of.get(&PID).unwrap();
        assert_eq!(run.at_home_ns, 1_000_000_000);
        let away = BTreeMap::from([(2, 2_000_000_000), (3, 7_000_000_000)]);
        assert_eq!(
            (&run.away_ns, run.peak_bytes, run.traffic.round_trips),
            (&away, 300, 15.0)
        );
        needs.forget(PID);
        assert!(needs.of.is_empty());
    }

    #[test]
    fn usage_of_earlier_programs_does_not_count() {
        let mut needs = Needs::new(true);
        needs.left(PID, 2, second(9), Traffic::of_round_trips(99.0));
        // Two programs one after the other, before any report.
        for _ in 0..2 {
            needs.executed(PID, true);
        }
        needs.used(PID, 2, second(5), 500);
        needs.used(PID, 2, second(6), 600);
        needs.used(PID, 2, second(1), 100);
        let expected = Run {
            away_ns: BTreeMap::from([(2, 1_000_000_000)]),
            peak_bytes: 100,
            ..Run::default()
        };
        assert_eq!(needs.of.get(&PID), Some(&expected));
        needs.executed(PID, false);
        assert!(needs.of.is_empty());
    }

    #[test]
    fn figures_of_hosts_do_not_overflow() {
        let mut needs = Needs::new(true);
        let much = CpuTime {
            user_ns: u64::MAX,
            system_ns: u64::MAX,
        };
        for _ in 0..2 {
            needs.left(PID, 2, much, Traffic::default());
            needs.used(PID, 2, much, u64::MAX);
        }
        assert_eq!(needs.of.get(&PID).unwrap().away_ns[&2], u64::MAX);
    }
}
