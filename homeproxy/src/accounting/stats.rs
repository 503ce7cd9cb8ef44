//! Statistics of a job: what `mosexec --stats` writes at the end.
//!
//! Pure: times come in as microseconds since the start of the job.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use node::api::job::HOME_NODE;
use protocol::messages::control::{BUCKETS_MAX, Latencies};
use serde::{Serialize, Serializer};

use crate::accounting::fact::{CpuUse, Entry, Fact, Program};
use crate::accounting::life::Phase;

/// Version of the written object.
const VERSION: u32 = 1;
/// Most processes in one object; later ones are only counted.
pub(crate) const PROCESSES_MAX: usize = 65_536;

/// Statistics of the whole job, as written.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Statistics {
    version: u32,
    command: Vec<String>,
    node: u32,
    /// Seed of the moves in a job that is shuffled.
    #[serde(skip_serializing_if = "Option::is_none")]
    seed: Option<u64>,
    processes: Vec<Process>,
    /// Processes beyond [`PROCESSES_MAX`].
    left_out: u64,
    /// Of private nodes with a limit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    memory: Vec<Memory>,
    /// Nodes whose guests cannot share memory with those of other nodes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    without_shared_pages: BTreeSet<u32>,
    /// Nodes that patch code to show home's processor.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    without_cpuid_faulting: BTreeSet<u32>,
    /// Indices of processes by pid; the latest of a pid.
    #[serde(skip)]
    index: HashMap<i32, usize>,
}

/// One process, through all the programs it has executed.
#[derive(Debug, Default, Serialize)]
struct Process {
    pid: i32,
    /// Its last program.
    #[serde(flatten, serialize_with = "by_value")]
    program: Arc<Program>,
    /// Nodes on which its code ran, in order.
    hosts: Vec<Stay>,
    migrations: u32,
    /// Of images shipped.
    bytes: u64,
    /// Time in which it ran nowhere because it moved.
    downtime_us: u64,
    /// Time from then until all of its memory had come.
    transfer_us: u64,
    /// User time at home, also as a guest of the near host, and on other nodes.
    cpu_home_us: u64,
    cpu_away_us: u64,
    #[serde(skip)]
    used: CpuUse,
    calls: Calls,
    /// Reason why the process does not leave home.
    stays: Option<String>,
    /// As wait(2) reports it; none while it runs.
    status: Option<i32>,
    /// Start of the present transfer, until its memory has arrived.
    #[serde(skip)]
    transfer_from_us: Option<u64>,
    /// Number of programs that were started on hosts, and the part of the downtime that they took.
    #[serde(skip)]
    starts: u64,
    #[serde(skip)]
    start_us: u64,
}

fn by_value<S: Serializer>(program: &Arc<Program>, to: S) -> Result<S::Ok, S::Error> {
    Program::serialize(program, to)
}

/// Sums over all processes of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) processes: u64,
    /// Processes that outlive the command, or are beyond [`PROCESSES_MAX`].
    pub(crate) unfinished: u64,
    /// User and system CPU time at home.
    pub(crate) cpu_home_us: u64,
    /// Programs that were started on hosts, and the time until they ran.
    pub(crate) starts: u64,
    pub(crate) start_us: u64,
    /// Time for which running processes were stopped to move.
    pub(crate) downtime_us: u64,
}

/// Memory of a private node, in bytes.
#[derive(Debug, Serialize)]
struct Memory {
    node: u32,
    limit: u64,
    /// Most that its processes had whenever it was measured.
    most: u64,
}

/// A time on one node.
#[derive(Debug, Clone, Serialize)]
struct Stay {
    node: u32,
    from_us: u64,
    to_us: Option<u64>,
}

/// Notified calls by name.
#[derive(Debug, Clone, Default, Serialize)]
struct Calls {
    forwarded: BTreeMap<&'static str, Histogram>,
    native_after_notification: BTreeMap<&'static str, u64>,
}

/// Counts by latency.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(into = "Quantiles")]
struct Histogram {
    /// Upper bound of a bucket in microseconds, count.
    buckets: BTreeMap<u32, u64>,
    max_us: u32,
}

/// A histogram as written.
#[derive(Serialize)]
struct Quantiles {
    count: u64,
    p50_us: u32,
    p90_us: u32,
    p99_us: u32,
    max_us: u32,
}

impl Statistics {
    /// Statistics of a job that starts now and whose programs go to `node`.
    pub(crate) fn new(command: Vec<String>, node: u32, seed: Option<u64>) -> Statistics {
        Statistics {
            version: VERSION,
            command,
            node,
            seed,
            ..Statistics::default()
        }
    }

    fn process(&mut self, pid: i32) -> Option<&mut Process> {
        let index = *self.index.get(&pid)?;
        self.processes.get_mut(index)
    }

    pub(super) fn apply(&mut self, entry: &Entry<'_>) {
        match entry.event {
            Fact::Memory { node, limit, used } => self.memory(node, limit, used),
            Fact::SharesNoPages { node } => _ = self.without_shared_pages.insert(node),
            Fact::PatchesCpuid { node } => _ = self.without_cpuid_faulting.insert(node),
            Fact::Born { parent, node } => self.born(entry.pid, parent, node, entry.now_us()),
            Fact::Ended { status, .. } => self.end(entry.pid, status, entry.now_us()),
            _ => {
                if let Some(process) = self.process(entry.pid) {
                    process.apply(entry);
                }
            }
        }
    }

    fn memory(&mut self, node: u32, limit: u64, most: u64) {
        match self.memory.iter_mut().find(|memory| memory.node == node) {
            Some(memory) => memory.most = memory.most.max(most),
            None => self.memory.push(Memory { node, limit, most }),
        }
    }

    /// Begins a process; it is as its parent was, if there is one.
    fn born(&mut self, pid: i32, parent: Option<i32>, node: u32, now_us: u64) {
        self.index.remove(&pid);
        if self.processes.len() >= PROCESSES_MAX {
            self.left_out += 1;
            return;
        }
        let mut process = Process {
            pid,
            ..Process::default()
        };
        if let Some(parent) = parent.and_then(|pid| self.process(pid)) {
            process.program = Arc::clone(&parent.program);
            process.stays = parent.stays.clone();
        }
        process.arrive(node, now_us);
        self.index.insert(pid, self.processes.len());
        self.processes.push(process);
    }

    /// Returns the sums over all processes, when process `command` is about to end.
    pub(crate) fn totals(&self, command: i32) -> Totals {
        let all = || self.processes.iter();
        let sum = |of: fn(&Process) -> u64| all().map(of).sum();
        let running = all().filter(|process| process.status.is_none() && process.pid != command);
        Totals {
            processes: self.processes.len() as u64 + self.left_out,
            unfinished: running.count() as u64 + self.left_out,
            cpu_home_us: sum(|process| process.used.all_us),
            starts: sum(|process| process.starts),
            start_us: sum(|process| process.start_us),
            downtime_us: sum(|process| process.downtime_us - process.start_us),
        }
    }

    /// Records the end of a process, once.
    pub(super) fn end(&mut self, pid: i32, status: i32, now_us: u64) {
        if let Some(process) = self.process(pid)
            && process.status.is_none()
        {
            process.status = Some(status);
            process.leave(now_us);
        }
    }
}

impl Process {
    fn apply(&mut self, entry: &Entry<'_>) {
        let now_us = entry.now_us();
        match entry.event {
            Fact::Placed { node, .. } => {
                self.starts += u64::from(node != HOME_NODE);
                self.execute(entry, node, None);
            }
            Fact::Stays { reason } => self.execute(entry, HOME_NODE, Some(&reason.to_string())),
            Fact::Departs { node, since, .. } => {
                self.transfer_from_us = Some(entry.us_of(since));
                self.migrate(node, None, now_us);
            }
            Fact::CameHome {
                reason,
                page_bytes,
                since,
            } => {
                let since_us = since.map(|since| entry.us_of(since));
                self.transfer_from_us = since_us.or(self.transfer_from_us);
                self.bytes += page_bytes;
                self.migrate(HOME_NODE, Some(&reason.to_string()), now_us);
            }
            Fact::Shipped { bytes } => self.bytes += bytes,
            Fact::Running if let Some(span) = &entry.closed => match span.what.phase {
                Phase::Starts => {
                    self.start_us += now_us.saturating_sub(span.from_us);
                    self.downtime_us += now_us.saturating_sub(span.from_us);
                }
                Phase::Moves { stopped_us, .. } => {
                    self.downtime_us += now_us.saturating_sub(stopped_us);
                }
                Phase::Runs => {}
            },
            Fact::Complete => {
                let from_us = self.transfer_from_us.take();
                self.transfer_us += now_us.saturating_sub(from_us.unwrap_or(now_us));
            }
            // The counts come from another machine, on which the process may never have been.
            Fact::Called {
                node,
                forwarded,
                native,
            } if self.hosts.iter().any(|stay| stay.node == node) => {
                self.calls.add(forwarded, native);
            }
            Fact::Used(sample) => {
                let new_us = sample.user_us.saturating_sub(self.used.user_us);
                self.cpu_home_us = self.cpu_home_us.saturating_add(new_us);
                self.used.user_us = self.used.user_us.max(sample.user_us);
                self.used.all_us = self.used.all_us.max(sample.all_us);
            }
            Fact::Computed { node, used } => {
                let sum_us = match node {
                    HOME_NODE => &mut self.cpu_home_us,
                    _ => &mut self.cpu_away_us,
                };
                *sum_us = sum_us.saturating_add(used.user_ns / 1000);
            }
            _ => {}
        }
    }

    fn execute(&mut self, entry: &Entry<'_>, node: u32, stays: Option<&str>) {
        self.program = entry.program.clone().unwrap_or_default();
        self.stays = stays.map(str::to_owned);
        if self.hosts.last().is_none_or(|stay| stay.node != node) {
            self.arrive(node, entry.now_us());
        }
    }

    fn migrate(&mut self, node: u32, stays: Option<&str>, now_us: u64) {
        self.stays = stays.map(str::to_owned);
        self.migrations += 1;
        self.arrive(node, now_us);
    }

    /// Begins a stay on `node`.
    fn arrive(&mut self, node: u32, from_us: u64) {
        self.leave(from_us);
        let to_us = None;
        self.hosts.push(Stay {
            node,
            from_us,
            to_us,
        });
    }

    fn leave(&mut self, now_us: u64) {
        if let Some(stay) = self.hosts.last_mut() {
            stay.to_us = Some(now_us);
        }
    }
}

impl Calls {
    /// Adds the counts of a host. Numbers that are no system call are ignored.
    fn add(&mut self, forwarded: &[Latencies], native: &[(u32, u64)]) {
        for latencies in forwarded {
            if let Some(row) = syscalls::row(latencies.nr) {
                self.forwarded.entry(row.name).or_default().add(latencies);
            }
        }
        for (nr, count) in native {
            if let Some(row) = syscalls::row(*nr) {
                let sum = self.native_after_notification.entry(row.name).or_default();
                *sum = sum.saturating_add(*count);
            }
        }
    }
}

impl Histogram {
    fn add(&mut self, latencies: &Latencies) {
        for (us, count) in &latencies.buckets {
            if self.buckets.len() < BUCKETS_MAX || self.buckets.contains_key(us) {
                let sum = self.buckets.entry(*us).or_default();
                *sum = sum.saturating_add(u64::from(*count));
            }
        }
        self.max_us = self.max_us.max(latencies.max_us);
    }

    /// Latency that `percent` of the calls did not exceed.
    fn quantile(&self, count: u64, percent: u64) -> u32 {
        let rank = count.saturating_mul(percent).div_ceil(100).max(1);
        let mut seen = 0u64;
        for (us, count) in &self.buckets {
            seen = seen.saturating_add(*count);
            if seen >= rank {
                return *us;
            }
        }
        self.max_us
    }
}

impl From<Histogram> for Quantiles {
    fn from(histogram: Histogram) -> Quantiles {
        let counts = histogram.buckets.values();
        let count = counts.fold(0u64, |sum, count| sum.saturating_add(*count));
        Quantiles {
            count,
            p50_us: histogram.quantile(count, 50),
            p90_us: histogram.quantile(count, 90),
            p99_us: histogram.quantile(count, 99),
            max_us: histogram.max_us,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounting::life::replay::{at, born, ended, placed, replay};

    const SETUID: Fact<'_> = Fact::Stays {
        reason: &reasons::Reason::Setuid,
    };

    fn of<'a>(events: impl IntoIterator<Item = (u64, i32, Fact<'a>)>) -> Statistics {
        let mut statistics = Statistics::new(vec!["sh".into()], 2, None);
        replay(events, |entry| statistics.apply(entry));
        statistics
    }

    fn reads(max_us: u32, buckets: impl Iterator<Item = u32>) -> [Latencies; 1] {
        let (nr, buckets) = (0, buckets.map(|us| (us, 1)).collect());
        [Latencies {
            nr,
            max_us,
            buckets,
        }]
    }

    fn called<'a>(node: u32, forwarded: &'a [Latencies], native: &'a [(u32, u64)]) -> Fact<'a> {
        Fact::Called {
            node,
            forwarded,
            native,
        }
    }

    fn used(user_us: u64, all_us: u64) -> Fact<'static> {
        Fact::Used(CpuUse { user_us, all_us })
    }

    fn computed(node: u32, user_us: u64) -> Fact<'static> {
        let used = image::process_state::cpu_time::Spent {
            user_ns: 1000 * user_us,
            system_ns: 1_000_000,
            counts: Default::default(),
        };
        Fact::Computed { node, used }
    }

    fn written(statistics: &Statistics) -> serde_json::Value {
        serde_json::to_value(statistics).unwrap()
    }

    #[test]
    fn a_process_through_its_life() {
        let (fast, slow) = (reads(99, 1..=99), reads(5000, 5000..=5000));
        let statistics = of([
            (0, 10, born(None, 1)),
            (100, 10, placed(2)),
            (200, 10, Fact::Shipped { bytes: 8192 }),
            (350, 10, Fact::Running),
            (360, 10, Fact::Running),
            (400, 11, born(Some(10), 2)),
            (500, 11, SETUID),
            (600, 10, called(2, &fast, &[(9, 2)])),
            (700, 10, called(2, &slow, &[(9, 1), (99_999, 1)])),
            (800, 10, computed(2, 640)),
            (810, 10, computed(HOME_NODE, 6)),
            (900, 10, used(4, 0)),
            (910, 10, used(4, 0)),
            (1000, 10, ended(256)),
        ]);
        let object = written(&statistics);
        let (cat, child) = (&object["processes"][0], &object["processes"][1]);
        assert_eq!(object["version"], 1);
        assert_eq!(cat["command"], serde_json::json!(["cat", "\"file\""]));
        assert_eq!(
            cat["hosts"],
            serde_json::json!([
                {"node": 1, "from_us": 0, "to_us": 100},
                {"node": 2, "from_us": 100, "to_us": 1000}
            ])
        );
        assert_eq!(
            (&cat["bytes"], &cat["downtime_us"]),
            (&8192.into(), &250.into())
        );
        assert_eq!(
            (&cat["cpu_home_us"], &cat["cpu_away_us"]),
            (&10.into(), &640.into())
        );
        assert_eq!(
            cat["calls"],
            serde_json::json!({
                "forwarded": {"read": {"count": 100, "p50_us": 50, "p90_us": 90, "p99_us": 99, "max_us": 5000}},
                "native_after_notification": {"mmap": 3}
            })
        );
        assert_eq!(
            (&cat["status"], &cat["stays"]),
            (&256.into(), &serde_json::Value::Null)
        );
        assert_eq!(
            (&child["stays"], &child["status"]),
            (
                &reasons::Reason::Setuid.to_string().into(),
                &serde_json::Value::Null
            )
        );
        assert_eq!(child["hosts"][1]["to_us"], serde_json::Value::Null);
    }

    #[test]
    fn totals_tell_starts_from_moves() {
        let departs = Fact::Departs {
            node: 3,
            page_bytes: 0,
            since: at(450),
        };
        let statistics = of([
            (0, 10, born(None, 1)),
            (100, 10, placed(2)),
            (130, 10, Fact::Running),
            (500, 10, departs),
            (520, 10, Fact::Running),
            (550, 10, used(0, 7)),
            (600, 11, born(Some(10), 3)),
            (700, 11, SETUID),
            (800, 11, used(0, 5)),
        ]);
        let expected = Totals {
            processes: 2,
            unfinished: 1,
            cpu_home_us: 12,
            starts: 1,
            start_us: 30,
            downtime_us: 70,
        };
        assert_eq!(statistics.totals(10), expected);
    }

    #[test]
    fn a_pid_that_is_used_again_is_another_process() {
        let statistics = of([
            (0, 10, born(None, 1)),
            (5, 10, ended(0)),
            (5, 10, called(1, &[], &[(9, 1)])),
            (6, 10, born(None, 1)),
        ]);
        let object = written(&statistics);
        assert_eq!(
            object["processes"][0]["calls"]["native_after_notification"]["mmap"],
            1
        );
        assert_eq!(object["processes"][1]["status"], serde_json::Value::Null);
    }

    #[test]
    fn memory_is_bounded() {
        let births = (0..PROCESSES_MAX as i32 + 3).map(|pid| (0, pid, born(None, 1)));
        let width = BUCKETS_MAX as u32;
        let parts = [0, width, 2 * width].map(|from| reads(u32::MAX, from..from + width));
        let calls = parts.iter().map(|part| (0, 0, called(1, part, &[])));
        let statistics = of(births.chain(calls));
        assert_eq!(statistics.left_out, 3);
        assert_eq!(
            statistics.processes[0].calls.forwarded["read"]
                .buckets
                .len(),
            BUCKETS_MAX
        );
    }
}
