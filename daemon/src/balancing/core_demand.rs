//! Demand of this node's processes for cores, on any node. A node's measured load is too old for programs that last tenths
//! of a second, so the part that is caused by this node's processes is replaced by this count. Values in, values out.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use cluster::link::Traffic;
use cluster::load::{Damped, Load, NodeId};

/// Measurements that are retained: more than are taken while a vector travels in a small cluster.
const KEPT: usize = 64;
/// Less demand is none.
const NONE: f64 = 0.01;
/// Time after which a process that has not been sampled counts only as its node reports it.
const EXPIRY: Duration = Duration::from_secs(20);
/// Time in which a program that was placed on a host may still wait for that host, or for its files.
const STARTING: Duration = Duration::from_secs(3);
/// Most processes that are counted.
const PROCESSES_MAX: usize = 16 * 1024;

/// Demand of one process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Demand {
    /// Node on which it runs, or is about to.
    pub(crate) node: NodeId,
    /// Share of its time in which it wants a core rather than waits for home.
    pub(crate) cores: f64,
    /// Its traffic in a second of CPU time.
    pub(crate) traffic: Traffic,
    /// Whether samples have shown that; otherwise it is expected of a program that has just started.
    pub(crate) is_sampled: bool,
    /// Time of the placement or the sample.
    pub(crate) at: Duration,
}

/// Demand of all processes, now and lately.
#[derive(Debug, Default)]
pub(crate) struct CoreDemand {
    /// By pid.
    processes: HashMap<i32, Demand>,
    history: HashMap<NodeId, History>,
}

#[derive(Debug, Default)]
struct History {
    /// The sum for one node, damped as that node reports it.
    told: Damped,
    /// Times and values of that, the latest last.
    past: VecDeque<(Duration, f64)>,
}

impl CoreDemand {
    /// Records where process `pid` runs from now on, and what it wants.
    pub(crate) fn set(&mut self, pid: i32, demand: Demand) {
        if demand.cores < NONE {
            self.processes.remove(&pid);
        } else if self.processes.len() < PROCESSES_MAX || self.processes.contains_key(&pid) {
            self.processes.insert(pid, demand);
        }
    }

    /// Whether process `pid` has just been placed on another node than `home`. Samples would show it idle, or still at home, and
    /// further programs would flock to its host.
    pub(crate) fn is_starting(&self, pid: i32, home: NodeId, now: Duration) -> bool {
        let demand = self.processes.get(&pid);
        demand.is_some_and(|demand| {
            !demand.is_sampled && demand.node != home && now < demand.at + STARTING
        })
    }

    /// Evicts processes that have ended, and expired ones.
    pub(crate) fn retain(&mut self, lives: impl Fn(i32) -> bool, now: Duration) {
        self.processes
            .retain(|pid, demand| now < demand.at + EXPIRY && lives(*pid));
    }

    /// All processes with their pids.
    pub(crate) fn all(&self) -> impl Iterator<Item = (i32, &Demand)> {
        self.processes.iter().map(|(pid, demand)| (*pid, demand))
    }

    /// Returns the sum for each node that has any.
    pub(crate) fn by_node(&self) -> HashMap<NodeId, f64> {
        let mut sums = HashMap::new();
        for demand in self.processes.values() {
            *sums.entry(demand.node).or_default() += demand.cores;
        }
        sums
    }

    /// Once in each [`MEASURE_EVERY`](cluster::load::MEASURE_EVERY).
    pub(crate) fn measure(&mut self, at: Duration) {
        let sums = self.by_node();
        for node in sums.keys() {
            self.history.entry(*node).or_default();
        }
        self.history.retain(|node, history| {
            // At some moments all of them want a core at once, and the report keeps its peaks.
            history
                .told
                .measure(sums.get(node).map_or(0.0, |sum| sum.ceil() + 1.0));
            history.past.push_back((at, history.told.exported()));
            if history.past.len() > KEPT {
                history.past.pop_front();
            }
            history.past.iter().any(|(_, told)| *told > NONE)
        });
    }

    /// Whether any of the processes has wanted a core of `node` lately.
    pub(crate) fn was_on(&self, node: NodeId) -> bool {
        self.history
            .get(&node)
            .is_some_and(|history| history.told.exported() > 0.5)
    }

    /// Processes of others that wanted a core of a node, by its report of time `taken`.
    pub(crate) fn of_others(&self, load: &Load, taken: Duration) -> f32 {
        let past = self.history.get(&load.node).map(|history| &history.past);
        let before = past.and_then(|past| past.iter().rev().find(|(at, _)| *at <= taken));
        (load.runnable - before.map_or(0.0, |(_, told)| *told as f32)).max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balancing::process_samples::tests::load;

    const NODE: NodeId = NodeId(7);

    fn seconds(tenths: u64) -> Duration {
        Duration::from_millis(100 * tenths)
    }

    fn wanting(cores: f64) -> Demand {
        Demand {
            node: NODE,
            cores,
            traffic: Traffic::default(),
            is_sampled: false,
            at: Duration::ZERO,
        }
    }

    #[test]
    fn ours_that_have_ended_count_no_more_however_long_they_are_reported() {
        let mut demand = CoreDemand::default();
        assert_eq!(demand.of_others(&load(NODE, 3.0), seconds(1)), 3.0);
        (1..4).for_each(|pid| demand.set(pid, wanting(1.0)));
        demand.measure(seconds(1));
        // The arrival is not in an earlier report.
        assert_eq!(demand.of_others(&load(NODE, 0.5), seconds(0)), 0.5);
        assert_eq!(demand.of_others(&load(NODE, 6.0), seconds(1)), 2.0);
        demand.retain(|_| false, seconds(1));
        demand.measure(seconds(2));
        // The report falls slowly: 7 × 4 ÷ 8.
        assert_eq!(demand.of_others(&load(NODE, 3.5), seconds(2)), 0.0);
        (3..200).for_each(|at| demand.measure(seconds(at)));
        assert!(demand.history.is_empty() && demand.by_node().is_empty());
    }

    #[test]
    fn a_program_is_starting_only_on_a_host_and_only_at_first() {
        let (mut demand, home) = (CoreDemand::default(), NodeId(1));
        demand.set(1, wanting(1.0));
        assert!(demand.is_starting(1, home, seconds(5)));
        assert!(!demand.is_starting(1, home, STARTING) && !demand.is_starting(1, NODE, seconds(5)));
    }

    #[test]
    fn a_guest_that_waits_for_home_counts_in_part_and_one_without_samples_expires() {
        let mut demand = CoreDemand::default();
        demand.set(1, wanting(0.25));
        demand.set(2, wanting(1.0));
        assert_eq!(demand.by_node()[&NODE], 1.25);
        demand.set(2, wanting(0.0));
        assert_eq!(demand.by_node()[&NODE], 0.25);
        demand.retain(|_| true, EXPIRY);
        assert_eq!(demand.all().count(), 0);
    }
}
