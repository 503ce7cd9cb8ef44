//! What one node has measured of its links to others, and which link it probes next.
//!
//! The number of probes does not depend on the size of the cluster, so in a large one most links are unmeasured. Those
//! count as being as bad as the worst tenth of the measured ones.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::link::{Link, Links, Measurement, has_changed};
use crate::load::NodeId;

/// Samples of the round-trip time of which the smallest counts: a busy core delays single ones.
const SAMPLES: usize = 3;
/// The same while this node is overloaded, and delays most of them.
const SAMPLES_UNDER_LOAD: usize = 60;
/// Assumed of a link while none has been measured.
const UNMEASURED: Link = Link::new(1.0, 500.0);
/// Links whose throughput is probed before any job uses them.
const UNUSED_PROBED_MAX: usize = 4;
/// Shortest time between two probes of the throughput of one link.
const PROBE_AGAIN: Duration = Duration::from_secs(5);
/// Probes of a link that jobs do not use, if all of them fail.
const ATTEMPTS_MAX: u32 = 3;
/// Age at which the throughput of a link that jobs have used is probed again; and the least age while they use other links.
const STALE: Duration = Duration::from_secs(60);
/// It is also probed again when the round-trip time has changed, and after a transfer that was slower by this factor.
const SLOW_TRANSFER: f64 = 8.0;
/// Plausible throughputs in bytes a second.
const RATES: std::ops::RangeInclusive<f64> = 1e2..=1e12;

/// Measurements of one node's links.
#[derive(Debug, Clone, Default)]
pub struct LinkTable {
    entries: BTreeMap<NodeId, Entry>,
    /// Whether this node has more work than cores. Measurements then show its load rather than the links.
    pub is_overloaded: bool,
}

#[derive(Debug, Clone, Default)]
struct Entry {
    /// Latest round-trip times in seconds.
    samples: Vec<f64>,
    outbound: Option<f64>,
    inbound: Option<f64>,
    /// Time of the last echo request.
    echoed: Option<Duration>,
    /// Time of the last probe of throughput, and the round-trip time then.
    probed: Option<(Duration, f64)>,
    /// When a job has last used the link.
    used: Option<Duration>,
    /// Whether a transfer has been much slower since.
    was_slow: bool,
    /// Number of probes of throughput.
    attempts: u32,
}

impl Entry {
    fn measurement(&self) -> Measurement {
        Measurement {
            round_trip: self.samples.iter().copied().reduce(f64::min),
            outbound: self.outbound,
            inbound: self.inbound,
        }
    }

    /// `is_busy`: jobs use any link of this node, and their load makes all measurements doubtful.
    fn wants_probe(&self, is_busy: bool, now: Duration) -> bool {
        let Some(round_trip) = self.measurement().round_trip else {
            return false;
        };
        let Some((at, then)) = self.probed else {
            return true;
        };
        let is_doubtful = has_changed(round_trip, then)
            || self.was_slow
            || self.inbound.is_none() && self.attempts < ATTEMPTS_MAX;
        let is_free = self.used.is_none_or(|used| now >= used + PROBE_AGAIN);
        is_free
            && (is_doubtful && !is_busy && now >= at + PROBE_AGAIN
                || (is_doubtful || self.used > Some(at)) && now >= at + STALE)
    }
}

impl LinkTable {
    /// Returns what is known of the link to `node`.
    pub fn measurement(&self, node: NodeId) -> Measurement {
        self.entries
            .get(&node)
            .map(Entry::measurement)
            .unwrap_or_default()
    }

    /// Records one round-trip time.
    pub fn add_round_trip(&mut self, node: NodeId, time: Duration) {
        let samples = &mut self.entries.entry(node).or_default().samples;
        samples.insert(0, time.as_secs_f64());
        samples.truncate(if self.is_overloaded {
            SAMPLES_UNDER_LOAD
        } else {
            SAMPLES
        });
    }

    /// Records the result of a probe. Implausible figures are ignored.
    pub fn add_probe(&mut self, node: NodeId, outbound: f64, inbound: f64) {
        let entry = self.entries.entry(node).or_default();
        let sane = |rate| RATES.contains(&rate).then_some(rate);
        entry.outbound = sane(outbound).or(entry.outbound);
        entry.inbound = sane(inbound).or(entry.inbound);
    }

    /// Takes an `earlier` probe of the link to `node` for one of `now`, unless the round-trip time shows another link.
    pub fn recall_probe(&mut self, node: NodeId, earlier: Link, now: Duration) {
        let entry = self.entries.entry(node).or_default();
        let is_same = |round_trip: &f64| !has_changed(*round_trip, earlier.round_trip);
        if let Some(round_trip) = entry.measurement().round_trip.filter(is_same) {
            entry.probed = Some((now, round_trip));
            self.add_probe(node, earlier.outbound, earlier.inbound);
        }
    }

    /// Records the throughput of a job's transfer to `node`. That is a lower bound: TCP starts slowly, and transfers share
    /// the link.
    pub fn add_transfer(&mut self, node: NodeId, rate: f64) {
        if RATES.contains(&rate) {
            let entry = self.entries.entry(node).or_default();
            let known = entry.outbound.unwrap_or(0.0);
            entry.outbound = Some(known.max(rate));
            entry.was_slow |= rate * SLOW_TRANSFER < known;
        }
    }

    /// Evicts the links to all other nodes than these.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.entries.retain(|node, _| is_member(*node));
    }

    /// Chooses the one of `nodes` whose last echo request is oldest.
    pub fn next_echo(&mut self, nodes: &[NodeId], now: Duration) -> Option<NodeId> {
        let echoed = |node: &&NodeId| self.entries.get(node).and_then(|entry| entry.echoed);
        let node = *nodes.iter().min_by_key(echoed)?;
        self.entries.entry(node).or_default().echoed = Some(now);
        Some(node)
    }

    /// Chooses a link whose throughput is to be probed now: one of the first few that are alive, or one that jobs have used. While they
    /// use it, it is probed only if it never was.
    pub fn next_probe(
        &mut self,
        used: &[NodeId],
        alive: &[NodeId],
        now: Duration,
    ) -> Option<NodeId> {
        for node in used {
            self.entries.entry(*node).or_default().used = Some(now);
        }
        let was_probed = |node: &NodeId| self.entries.get(node).is_some_and(|e| e.probed.is_some());
        let has_room = alive.iter().filter(|node| was_probed(node)).count() < UNUSED_PROBED_MAX;
        let unused = alive.iter().filter(|node| has_room || was_probed(node));
        let node = *used.iter().chain(unused).find(|node| {
            self.entries.get(node).is_some_and(|entry| {
                entry.wants_probe(!used.is_empty(), now)
                    && !(self.is_overloaded && entry.inbound.is_some())
            })
        })?;
        let entry = self.entries.get_mut(&node)?;
        entry.attempts = entry.attempts.saturating_add(1);
        entry.was_slow = false;
        entry.probed = Some((now, entry.measurement().round_trip?));
        Some(node)
    }

    /// Returns the links to `nodes`, with assumptions for what has not been measured.
    pub fn to(&self, nodes: impl Iterator<Item = NodeId>) -> HomeLinks {
        let unmeasured = self.unmeasured();
        let idle = |node| {
            let measured = self.measurement(node);
            Link {
                round_trip: measured.round_trip.unwrap_or(unmeasured.round_trip),
                outbound: measured.outbound.unwrap_or(unmeasured.outbound),
                inbound: measured.inbound.unwrap_or(unmeasured.inbound),
            }
        };
        let links = nodes.map(|node| (node, idle(node))).collect();
        HomeLinks { links, unmeasured }
    }

    fn unmeasured(&self) -> Link {
        let worst_tenth = |figure: fn(Measurement) -> Option<f64>, sign: f64| {
            let all = self
                .entries
                .values()
                .filter_map(|entry| figure(entry.measurement()));
            let mut all: Vec<f64> = all.collect();
            let (tenth, order) = (all.len() / 10, |a: &f64, b: &f64| {
                (sign * a).total_cmp(&(sign * b))
            });
            (!all.is_empty()).then(|| *all.select_nth_unstable_by(tenth, order).1)
        };
        Link {
            round_trip: worst_tenth(|m| m.round_trip, -1.0).unwrap_or(UNMEASURED.round_trip),
            outbound: worst_tenth(|m| m.outbound, 1.0).unwrap_or(UNMEASURED.outbound),
            inbound: worst_tenth(|m| m.inbound, 1.0).unwrap_or(UNMEASURED.inbound),
        }
    }
}

/// The links of one home node at one moment.
#[derive(Debug, Clone)]
pub struct HomeLinks {
    links: BTreeMap<NodeId, Link>,
    unmeasured: Link,
}

impl Links for HomeLinks {
    fn between(&self, _: NodeId, host: NodeId) -> Link {
        self.links.get(&host).copied().unwrap_or(self.unmeasured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: NodeId = NodeId(0);
    const MS: Duration = Duration::from_millis(1);

    fn measured(links: &[(u32, f64)]) -> LinkTable {
        let mut table = LinkTable::default();
        for (node, (ms, rate)) in (1..).map(NodeId).zip(links) {
            table.add_round_trip(node, MS * *ms);
            table.add_probe(node, *rate, *rate);
        }
        table
    }

    #[test]
    fn one_late_echo_changes_nothing_and_three_do() {
        let (mut table, node) = (measured(&[(1, 1e8)]), NodeId(1));
        for expected in [0.001, 0.001, 0.1] {
            table.add_round_trip(node, 100 * MS);
            assert_eq!(table.measurement(node).round_trip, Some(expected));
        }
        table.add_probe(node, f64::NAN, 0.0);
        assert_eq!(table.measurement(node).inbound, Some(1e8));
    }

    #[test]
    fn an_unmeasured_link_counts_as_a_bad_one() {
        let link = |table: &LinkTable| table.to([].into_iter()).between(HOME, NodeId(99));
        assert_eq!(link(&LinkTable::default()), UNMEASURED);
        let table = measured(&[(1, 125e6), (20, 12.5e6), (1, 125e6)]);
        assert_eq!(link(&table), Link::new(20.0, 100.0));
    }

    #[test]
    fn a_large_idle_cluster_is_probed_a_few_times_only() {
        let mut table = LinkTable::default();
        let alive: Vec<NodeId> = (1..500).map(NodeId).collect();
        let mut probed = 0;
        for now in (0..600).map(Duration::from_secs) {
            let node = table.next_echo(&alive, now).expect("a node");
            table.add_round_trip(node, MS);
            if let Some(node) = table.next_probe(&[], &alive, now) {
                table.add_probe(node, 1e8, 1e8);
                probed += 1;
            }
        }
        assert_eq!(probed, UNUSED_PROBED_MAX);
        assert!(
            alive
                .iter()
                .all(|node| table.measurement(*node).round_trip.is_some())
        );
        let (used, now) = (NodeId(77), Duration::from_secs(600));
        assert_eq!(table.next_probe(&[used], &alive, now), Some(used));
        table.add_probe(used, 1e8, 1e8);
        assert_eq!(table.next_probe(&[used], &alive, now + PROBE_AGAIN), None);
        (0..SAMPLES).for_each(|_| table.add_round_trip(used, 100 * MS));
        assert_eq!(table.next_probe(&[used], &alive, now + STALE), None);
        assert_eq!(
            table.next_probe(&[], &alive, now + STALE + PROBE_AGAIN),
            Some(used)
        );
    }

    #[test]
    fn an_earlier_probe_serves_only_the_same_link() {
        for (ms, is_same) in [(12, true), (1, false), (60, false)] {
            let (mut table, node, now) = (LinkTable::default(), NodeId(1), Duration::ZERO);
            table.add_round_trip(node, ms * MS);
            table.recall_probe(node, Link::new(10.0, 80.0), now);
            assert_eq!(table.measurement(node).inbound, is_same.then_some(1e7));
            assert_eq!(table.next_probe(&[node], &[node], now).is_none(), is_same);
        }
    }

    #[test]
    fn a_slow_transfer_lowers_no_throughput_but_has_it_probed() {
        let (mut table, node) = (LinkTable::default(), NodeId(2));
        let is_probed = |table: &mut LinkTable, seconds| {
            table
                .next_probe(&[], &[node], Duration::from_secs(seconds))
                .is_some()
        };
        table.add_round_trip(node, Duration::from_millis(20));
        assert!(is_probed(&mut table, 0));
        table.add_probe(node, 1e7, 1e7);
        [2e7, 5e6]
            .into_iter()
            .for_each(|rate| table.add_transfer(node, rate));
        assert!(!is_probed(&mut table, 10));
        table.add_transfer(node, 1e6);
        assert_eq!(table.measurement(node).outbound, Some(2e7));
        assert!(is_probed(&mut table, 10) && !is_probed(&mut table, 20));
    }
}
