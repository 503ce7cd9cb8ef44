//! Memory of processes between two samples: how fast it grows, and how much of it is in transit
//! between nodes. Values in, values out.
//!
//! The memory of a process that has left stays on the old node until all of it has arrived at the
//! new one, and the load vector of a node is older than what is known here. So memory in transit
//! counts at both ends: as memory that will be free on the old node, and that is taken already on
//! the new one.

use std::collections::HashMap;
use std::time::Duration;

use crate::load::{Known, NodeId};
use crate::tuning::{PACE_AT_FIRST, PACE_MIN, REACTION_SECONDS};

/// Half-life of the growth estimate, in seconds: after this time half of it comes from newer
/// samples.
const GROWTH_HALVES_SECONDS: f64 = 0.5;
/// Smallest amount of arrived memory from which the speed of transfers is estimated.
const TELLING_BYTES: f64 = (4 << 20) as f64;
const TELLING_SECONDS: f64 = 0.5;
/// Half-life of the measured transfer speed, in seconds.
const PACE_HALVES_SECONDS: f64 = 2.0;
/// After this time no node holds a vector from before a process arrived.
const KEEP: Duration = Duration::from_secs(30);
/// A process that was ordered to leave is in transit after this time at the latest, or does not go.
const DEPARTS_WITHIN: Duration = Duration::from_secs(10);
/// Longest time without any progress after which a process in transit is no longer waited for.
const COMES_WITHIN: Duration = Duration::from_secs(600);

/// Time between two rounds of samples that never counts as a pause of the sampler.
const INTERVAL_USUAL: Duration = Duration::from_secs(2);

/// How long it takes until an eviction has freed memory.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Foresight {
    /// Seconds from a measurement until an order because of it takes effect.
    pub reaction: f64,
    /// Bytes a second at which memory follows a process, and becomes free on its old node.
    pub pace: f64,
}

impl Default for Foresight {
    fn default() -> Foresight {
        Foresight {
            reaction: REACTION_SECONDS,
            pace: PACE_AT_FIRST,
        }
    }
}

impl Foresight {
    /// Takes in the measured [pace](Footprints::pace).
    pub(crate) fn follows(&mut self, pace: Option<f64>) {
        if let Some(pace) = pace.filter(|pace| pace.is_finite()) {
            self.pace = pace.max(PACE_MIN);
        }
    }

    /// Seconds until so many bytes of `memory` have left.
    pub(crate) fn ahead(&self, memory: u64) -> f64 {
        self.reaction + memory as f64 / self.pace
    }
}

/// One sample of a process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Seen {
    /// Node on which the process runs.
    pub here: NodeId,
    /// Whether the process, or part of its memory, is in transit.
    pub moving: bool,
    /// Memory of the process on that node, in bytes.
    pub memory: u64,
}

/// One migration from node to node.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Way {
    from: NodeId,
    to: NodeId,
    began: Duration,
    /// All memory that moves, in bytes.
    memory: u64,
    /// Time of the last change of the arrived memory, and its size in bytes.
    come: (Duration, u64),
    /// Growth in bytes a second when the process left; assumed to continue on the new node.
    growth: f64,
    /// When all memory had arrived.
    over: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
struct Footprint {
    /// Time of the last sample while the process was not in transit.
    at: Duration,
    here: NodeId,
    memory: u64,
    /// `None`: there is only one sample.
    growth: Option<f64>,
    way: Option<Way>,
}

/// Samples and migrations of all processes.
#[derive(Debug, Clone, Default)]
pub struct Footprints {
    known: HashMap<u64, Footprint>,
    /// Migrations of processes that have ended or have since begun another one.
    past: Vec<Way>,
    /// Bytes that have arrived since the last round of samples.
    come: u64,
    /// Time of that round, and whether anything was in transit then.
    looked: Option<(Duration, bool)>,
    /// Time that is expected until the next round.
    interval: Duration,
    /// Arrived bytes, and the seconds in which they arrived; older measurements count less.
    pace: (f64, f64),
}

impl Footprints {
    /// Takes in one sample of a process.
    pub fn see(&mut self, process: u64, seen: Seen, now: Duration) {
        let Seen {
            here,
            moving,
            memory,
        } = seen;
        let known = self.known.entry(process).or_insert(Footprint {
            at: now,
            here,
            memory,
            growth: None,
            way: None,
        });
        let passed = now.saturating_sub(known.at).as_secs_f64();
        if !moving && known.here == here && passed > 0.0 {
            let grown = memory.saturating_sub(known.memory) as f64 / passed;
            let kept = 0.5_f64.powf(passed / GROWTH_HALVES_SECONDS);
            let before = known.growth.unwrap_or(grown);
            known.growth = Some(kept * before + (1.0 - kept) * grown);
        }
        let is_under_way = known.way.is_some_and(|way| way.over.is_none());
        if moving && !is_under_way && here != known.here {
            // The process was moved by another command than ours.
            let way = known.way_to(here, now);
            self.past.extend(known.way.replace(way));
        }
        if !moving {
            known.way = known.way.and_then(|way| way.settled(here, now));
        }
        if let Some(way) = known
            .way
            .as_mut()
            .filter(|way| way.over.is_none() && way.to == here)
        {
            let memory = if moving {
                memory.min(way.memory)
            } else {
                way.memory
            };
            self.come = self.come.saturating_add(memory.saturating_sub(way.come.1));
            if memory != way.come.1 {
                way.come = (now, memory);
            }
            if !moving {
                way.over = Some(now);
            }
        }
        if !moving {
            (known.at, known.here, known.memory) = (now, here, memory);
        }
    }

    /// Records that a process begins to migrate.
    pub fn leaves(&mut self, process: u64, to: NodeId, now: Duration) {
        if let Some(known) = self.known.get_mut(&process) {
            let way = known.way_to(to, now);
            self.past.extend(known.way.replace(way));
        }
    }

    /// Records that a process did not migrate.
    pub fn stays(&mut self, process: u64) {
        if let Some(known) = self.known.get_mut(&process)
            && known.way.is_some_and(|way| way.over.is_none())
        {
            known.way = None;
        }
    }

    /// Ends a round of samples: forgets all processes that do not live. A process that ended in
    /// transit has no memory anywhere.
    ///
    /// Returns the time that is expected until the next round. That at most doubles in a round: one long gap is a pause
    /// of the sampler, as by SIGSTOP, and tells neither when the next round comes nor how fast memory moves.
    pub fn looked(&mut self, lives: impl Fn(u64) -> bool, now: Duration) -> Duration {
        self.known.retain(|process, _| lives(*process));
        self.past
            .retain(|way| way.over.is_some() && !way.is_old(now));
        for known in self.known.values_mut() {
            if let Some(way) = known.way.take_if(|way| way.is_old(now))
                && way.over.is_none()
                && way.come.1 > 0
            {
                // The process has arrived, however long the rest of its memory takes: no second
                // migration begins.
                known.here = way.to;
            }
        }
        let is_busy = self.ways().any(|way| way.over.is_none());
        let come = std::mem::take(&mut self.come) as f64;
        if let Some((before, was_busy)) = self.looked.replace((now, is_busy)) {
            let gap = now.saturating_sub(before);
            self.interval = gap.min(INTERVAL_USUAL.max(2 * self.interval));
            if gap == self.interval && (was_busy || come > 0.0) {
                let passed = gap.as_secs_f64();
                let kept = 0.5_f64.powf(passed / PACE_HALVES_SECONDS);
                let (bytes, seconds) = self.pace;
                self.pace = (kept * bytes + come, kept * seconds + passed);
            }
        }
        self.interval
    }

    /// Growth of a process in bytes a second, measured while it is not in transit.
    pub fn growth(&self, process: u64) -> f64 {
        self.known.get(&process).map_or(0.0, Footprint::growth)
    }

    /// Growth of all processes together, in bytes a second.
    pub fn growth_of_all(&self) -> f64 {
        self.known.values().map(Footprint::growth).sum()
    }

    /// All memory of a process in transit, in bytes: the node on which it runs has only part of it
    /// yet.
    pub fn moving(&self, process: u64) -> Option<u64> {
        let way = self.known.get(&process)?.way?;
        way.over.is_none().then_some(way.memory)
    }

    /// Bytes that have become free on this node since its load vector was taken, or will.
    pub fn leaving(&self, node: NodeId, taken: Duration) -> u64 {
        let of_node = self.ways().filter(|way| way.from == node);
        let open = of_node.filter(|way| way.over.is_none_or(|over| taken < over));
        open.map(|way| way.memory).fold(0, u64::saturating_add)
    }

    /// Counts memory in transit to a node as if it had arrived, with its growth until then; and the
    /// growth of processes there if that is more than the node has reported.
    pub fn expect(&self, known: &mut Known, foresight: &Foresight) {
        let Known { load, taken } = known;
        let is_there = |print: &&Footprint| {
            print.here == load.node && print.way.is_none_or(|way| way.over.is_some())
        };
        let there = self.known.values().filter(is_there);
        let of_known: f64 = there.map(Footprint::growth).sum();
        let (memory, growth) = self.coming(load.node, *taken);
        let grows = growth * memory as f64 / foresight.pace;
        load.memory_free = load
            .memory_free
            .saturating_sub(memory.saturating_add(grows as u64));
        load.memory_growth = load.memory_growth.max(of_known as f32) + growth as f32;
    }

    /// Bytes that have been taken on this node since its load vector was taken, or will be, and
    /// growth that the node did not report.
    fn coming(&self, node: NodeId, taken: Duration) -> (u64, f64) {
        let of_node = self.ways().filter(|way| way.to == node);
        let open = of_node.filter(|way| way.over.is_none_or(|over| taken < over));
        open.fold((0, 0.0), |(memory, growth), way| {
            let left = match way.come {
                (at, come) if at <= taken => way.memory - come,
                _ => way.memory,
            };
            (memory.saturating_add(left), growth + way.growth)
        })
    }

    /// Speed at which memory has followed processes lately, in bytes a second, all together;
    /// `None`: unknown.
    pub fn pace(&self) -> Option<f64> {
        let (bytes, seconds) = self.pace;
        (bytes >= TELLING_BYTES || seconds >= TELLING_SECONDS).then(|| bytes / seconds)
    }

    fn ways(&self) -> impl Iterator<Item = &Way> {
        let open = self.known.values().filter_map(|known| known.way.as_ref());
        open.chain(&self.past)
    }
}

impl Way {
    /// This migration after its process was seen at rest on node `here`; `None`: the process did
    /// not migrate.
    fn settled(self, here: NodeId, now: Duration) -> Option<Way> {
        if self.over.is_some() || here == self.to {
            return Some(self);
        }
        if here != self.from {
            // The process was sent on, or called back elsewhere, between two samples: the migration
            // has ended here.
            return Some(Way { to: here, ..self });
        }
        // Either the order is not carried out yet, or the process has been there and is back, which
        // no sample shows.
        (now <= self.began + DEPARTS_WITHIN).then_some(self)
    }

    /// Whether the migration no longer matters: it is over and all vectors show it, or its end was
    /// never seen.
    fn is_old(&self, now: Duration) -> bool {
        match self.over {
            Some(over) => over + KEEP < now,
            None => self.come.0 + COMES_WITHIN < now,
        }
    }
}

impl Footprint {
    fn growth(&self) -> f64 {
        self.growth.unwrap_or(0.0)
    }

    fn way_to(&self, to: NodeId, now: Duration) -> Way {
        Way {
            from: self.here,
            to,
            began: now,
            memory: self.memory,
            come: (now, 0),
            growth: self.growth(),
            over: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const MIB: u64 = 1 << 20;

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn seen(here: NodeId, moving: bool, mib: u64) -> Seen {
        Seen {
            here,
            moving,
            memory: mib * MIB,
        }
    }

    #[test]
    fn growth_is_seen_and_fades() {
        let mut prints = Footprints::default();
        prints.see(7, seen(A, false, 10), at(0));
        assert_eq!(prints.growth(7), 0.0, "not known yet");
        prints.see(7, seen(A, false, 20), at(500));
        assert_eq!(prints.growth(7), (20 * MIB) as f64);
        prints.see(7, seen(A, false, 5), at(1500));
        assert_eq!(prints.growth(7), (5 * MIB) as f64);
        prints.see(8, seen(A, false, 500), at(1500));
        prints.see(8, seen(A, false, 500), at(1500));
        assert_eq!(prints.growth_of_all(), (5 * MIB) as f64);
        prints.looked(|process| process == 8, at(1500));
        assert_eq!(prints.growth_of_all(), 0.0);
    }

    #[test]
    fn moving_memory_counts_at_both_ends_until_both_have_reported_it() {
        let mut prints = Footprints::default();
        prints.see(7, seen(A, false, 100), at(0));
        prints.leaves(7, B, at(0));
        assert_eq!(prints.leaving(A, at(0)), 100 * MIB);
        prints.see(7, seen(B, true, 30), at(500));
        assert_eq!(prints.coming(B, at(400)), (100 * MIB, 0.0));
        assert_eq!(prints.coming(B, at(500)), (70 * MIB, 0.0));
        assert_eq!(prints.growth(7), 0.0, "what comes is no growth");
        assert_eq!(prints.moving(7), Some(100 * MIB));
        prints.looked(|_| true, at(500));
        assert_eq!(prints.pace(), None, "since when is not known");
        prints.see(7, seen(B, false, 101), at(1000));
        assert_eq!(prints.leaving(A, at(900)), 100 * MIB);
        assert_eq!(prints.leaving(A, at(1000)), 0);
        assert_eq!(prints.coming(B, at(1000)), (0, 0.0));
        assert_eq!(prints.moving(7), None);
        prints.looked(|_| true, at(1000));
        assert_eq!(prints.pace(), Some((140 * MIB) as f64));
        prints.looked(|_| true, at(9000));
        assert_eq!(prints.pace(), Some((140 * MIB) as f64), "nothing moves");
        prints.see(7, seen(B, false, 102), at(1500));
        assert_eq!(prints.growth(7), (2 * MIB) as f64);
    }

    #[test]
    fn failed_moves_and_moves_by_others_are_recognised() {
        let mut prints = Footprints::default();
        prints.see(7, seen(A, false, 100), at(0));
        prints.leaves(7, B, at(0));
        prints.stays(7);
        assert_eq!(
            (prints.leaving(A, at(0)), prints.coming(B, at(0)).0),
            (0, 0)
        );
        prints.see(7, seen(B, true, 0), at(100));
        assert_eq!(prints.leaving(A, at(100)), 100 * MIB);
        // The process moves on to the next node before any sample shows it.
        prints.see(7, seen(B, false, 100), at(200));
        prints.leaves(7, A, at(200));
        assert_eq!(prints.leaving(A, at(150)), 100 * MIB);
        assert_eq!(prints.coming(A, at(150)).0, 100 * MIB);
        prints.looked(|_| false, at(300));
        assert_eq!(prints.coming(A, at(150)).0, 0, "it has ended");
        prints.looked(|_| false, at(60_000));
        assert_eq!(prints.leaving(A, at(150)), 0);
    }

    #[test]
    fn a_process_that_settled_elsewhere_is_not_in_transit() {
        const C: NodeId = NodeId(3);
        let mut prints = Footprints::default();
        let sent = |prints: &mut Footprints| {
            prints.see(7, seen(A, false, 100), at(0));
            prints.leaves(7, B, at(0));
        };
        sent(&mut prints);
        prints.see(7, seen(C, false, 100), at(500));
        assert_eq!(prints.moving(7), None);
        assert_eq!(prints.leaving(A, at(400)), 100 * MIB);
        assert_eq!(prints.leaving(A, at(500)), 0);
        assert_eq!(prints.coming(B, at(400)).0, 0);
        assert_eq!(prints.coming(C, at(400)).0, 100 * MIB);
        assert_eq!(prints.coming(C, at(500)).0, 0);
        // The process does not leave, or is back before it was seen elsewhere.
        let mut prints = Footprints::default();
        sent(&mut prints);
        prints.see(7, seen(A, false, 100), at(10_000));
        assert_eq!(prints.moving(7), Some(100 * MIB), "it may still leave");
        prints.see(7, seen(A, true, 100), at(10_500));
        assert_eq!(prints.moving(7), Some(100 * MIB), "it is about to");
        prints.see(7, seen(A, false, 100), at(11_000));
        assert_eq!(prints.moving(7), None);
        assert_eq!(prints.leaving(A, at(0)), 0);
        assert_eq!(prints.coming(B, at(0)).0, 0);
    }

    #[test]
    fn memory_that_does_not_arrive_is_given_up() {
        let mut prints = Footprints::default();
        prints.see(7, seen(A, false, 100), at(0));
        prints.leaves(7, B, at(0));
        for (time, mib, waits) in [
            (500_000, 30, true),
            (900_000, 30, true),
            (1_100_000, 30, true),
            (1_100_001, 30, false),
            (1_100_500, 30, false),
        ] {
            prints.see(7, seen(B, true, mib), at(time));
            prints.looked(|_| true, at(time));
            assert_eq!(prints.moving(7).is_some(), waits, "{time}");
        }
    }

    #[test]
    fn an_arriving_process_keeps_growing() {
        let mut prints = Footprints::default();
        prints.see(7, seen(A, false, 100), at(0));
        prints.see(7, seen(A, false, 150), at(500));
        prints.leaves(7, B, at(500));
        let foresight = Foresight {
            pace: (150 * MIB) as f64,
            ..Foresight::default()
        };
        let mut known = Known {
            load: crate::load::tests::idle(B.0),
            taken: at(500),
        };
        let before = known.load.memory_free;
        prints.expect(&mut known, &foresight);
        assert_eq!(known.load.memory_growth, (100 * MIB) as f32);
        assert_eq!(before - known.load.memory_free, 250 * MIB);
    }

    /// Samples come from jobs, which can send anything.
    #[test]
    fn nonsense_changes_nothing() {
        let mut prints = Footprints::default();
        for process in 0..3 {
            prints.see(process, seen(A, false, 0), at(0));
            let all = Seen {
                memory: u64::MAX,
                ..seen(A, false, 0)
            };
            prints.see(process, all, at(1));
            prints.leaves(process, B, at(2));
            prints.see(process, Seen { here: B, ..all }, at(3));
        }
        prints.looked(|_| true, at(3));
        assert_eq!(prints.leaving(A, at(0)), u64::MAX);
        let mut known = Known {
            load: crate::load::tests::idle(B.0),
            taken: at(0),
        };
        prints.expect(&mut known, &Foresight::default());
        assert_eq!(known.load.memory_free, 0);
        assert!(known.load.memory_growth.is_finite());
    }
}
