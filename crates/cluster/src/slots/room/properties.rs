//! Random builds whose compilers grow for seconds, and may make too many calls to leave, on hosts that come and are lost.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::choice::{Birth, Options};
use crate::learned::Usage;
use crate::link::{Link, Traffic};
use crate::load::{Load, NodeId};
use crate::nodes::{Offer, Terms};
use crate::program::Program;
use crate::random::{Random, below};
use crate::slots::{Budget, Group, Pid, Slots, Step};

const HOME: NodeId = NodeId(0);
const TOOL: Pid = 1;
const GIB: u64 = 1 << 30;
/// Seconds for which a compiler grows.
const GROWTH: u64 = 4;

struct Build {
    slots: Slots,
    budget: Budget,
    now: Duration,
    /// Each node, and whether it is up.
    nodes: Vec<(Load, bool)>,
    /// The memory of a grown compiler.
    peak: u64,
    /// Its round trips in each second. With many it is better off at home.
    calls: f64,
    /// The node of each compiler, and its age in seconds.
    running: BTreeMap<Pid, (NodeId, u64)>,
    lost: Vec<Pid>,
}

impl Build {
    fn new(random: &mut Random) -> Build {
        let mut node = |id, cores| {
            let idle = Load::idle(NodeId(id), (2 + below(random, 30) as u64) * GIB);
            (
                Load {
                    cores: 1 + below(random, cores) as u16,
                    ..idle
                },
                true,
            )
        };
        let mut build = Build {
            slots: Slots::new(
                HOME,
                Options {
                    places: true,
                    ..Options::default()
                },
                None,
            ),
            budget: Budget::default(),
            now: Duration::ZERO,
            nodes: vec![node(0, 4), node(1, 48), node(2, 16)],
            peak: (1 + below(random, 6) as u64) * GIB / 4,
            calls: [0.0, 0.0, 5e3, 5e4][below(random, 4)],
            running: BTreeMap::new(),
            lost: Vec::new(),
        };
        build.slots.executed(
            TOOL,
            Program::new(b"ninja", &["all"]),
            &Birth {
                drives: true,
                ..Birth::default()
            },
            build.now,
        );
        build
    }

    fn memory_at(&self, age: u64) -> u64 {
        self.peak * age.min(GROWTH) / GROWTH
    }

    fn on(&self, node: NodeId) -> impl Iterator<Item = (Pid, u64)> {
        self.running
            .iter()
            .filter(move |(_, (at, _))| *at == node)
            .map(|(pid, (_, age))| (*pid, *age))
    }

    fn offer(&mut self) {
        let offer = |(load, _): &(Load, bool)| {
            let used = self.on(load.node).map(|(_, age)| self.memory_at(age)).sum();
            Offer {
                load: Load {
                    memory_free: load.memory.saturating_sub(used),
                    ..*load
                },
                link: Link::LOOPBACK,
                neighbours: 0.0,
            }
        };
        let offers = Vec::from_iter(self.nodes.iter().filter(|(_, is_up)| *is_up).map(offer));
        self.slots.offer(
            &offers,
            Terms {
                may_move: false,
                ..Terms::default()
            },
            0.0,
        );
    }

    fn toggle(&mut self, host: usize) {
        self.nodes[host].1 ^= true;
        let guests = self
            .running
            .extract_if(.., |_, (at, _)| at.0 == host as u64);
        self.lost.extend(guests.map(|(pid, _)| pid));
    }

    fn start_what_has_room(&mut self) {
        for pid in std::mem::take(&mut self.lost) {
            match self
                .slots
                .admit_lost(pid, self.budget.is_above_floor(pid), self.now)
            {
                true => _ = self.running.insert(pid, (HOME, 0)),
                false => self.lost.push(pid),
            }
        }
        let room = self.slots.room(None, self.now).unwrap() as usize;
        for pid in self.budget.admit(room.saturating_sub(1)) {
            self.slots.executed(
                pid,
                Program::new(b"cc1", &["x"]),
                &Birth::default(),
                self.now,
            );
        }
        // Hosts are prepared at a pace.
        for _ in 0..10 {
            self.now += Duration::from_millis(100);
            let may_wait = |pid| self.budget.is_above_floor(pid);
            for step in self.slots.steps(may_wait, self.now) {
                match step {
                    Step::Prepare(node, executable) => self.slots.prepared(node, executable),
                    Step::Start(pid, decision) => _ = self.running.insert(pid, (decision.node, 0)),
                    Step::Examine(_) | Step::Move(_) => unreachable!("the terms forbid it"),
                }
            }
        }
    }

    /// Lets a second pass. Returns how many compilers have ended.
    fn compute(&mut self, random: &mut Random) -> usize {
        let before = self.running.len();
        for (pid, (node, age)) in std::mem::take(&mut self.running) {
            let usage = Usage {
                // A second run goes on from the CPU time of the first.
                cpu: self.slots.usage(pid).unwrap().cpu + 1.0,
                memory: self.memory_at(age + 1),
                traffic: Traffic::of_round_trips(self.calls * (age + 1) as f64),
                ..Usage::default()
            };
            self.slots.sampled(pid, usage, || true, self.now);
            if age >= GROWTH && random.chance(0.3) {
                self.slots.ended(pid);
                self.budget.ended(pid);
            } else {
                self.running.insert(pid, (node, age + 1));
            }
        }
        before - self.running.len()
    }
}

#[test]
fn what_is_added_fits_its_node_and_every_build_ends() {
    for seed in 0..100 {
        let random = &mut Random::new(seed);
        let (mut build, floor) = (Build::new(random), 1 + below(random, 3) as u32);
        // The first compiler shows what the others need.
        for pids in [2..3, 3..120] {
            let mut left = pids.len();
            for pid in pids {
                build.slots.forked(pid, TOOL);
                build.budget.forked(pid, TOOL, floor);
                build.budget.enqueue(pid, Group::CommandsOf(TOOL));
            }
            while left > 0 {
                if random.chance(0.05) {
                    build.toggle(1 + below(random, 2));
                }
                build.offer();
                build.start_what_has_room();
                assert!(!build.running.is_empty(), "seed {seed} hangs");
                assert!(
                    build
                        .lost
                        .iter()
                        .all(|pid| build.budget.is_above_floor(*pid)),
                    "seed {seed}"
                );
                for (load, _) in &build.nodes {
                    let added = build
                        .on(load.node)
                        .filter(|(pid, _)| build.budget.is_above_floor(*pid))
                        .count() as u64;
                    assert!(
                        added * build.peak <= load.memory,
                        "seed {seed}: {added} of {} on {load:?}",
                        build.peak
                    );
                    assert!(
                        load.node != HOME || added <= 2 * u64::from(load.cores),
                        "seed {seed}: {added} on {load:?}"
                    );
                }
                left -= build.compute(random);
            }
        }
        build
            .nodes
            .iter_mut()
            .for_each(|(load, is_up)| (load.memory, *is_up) = (1000 * GIB, true));
        build.offer();
        let cores = build
            .nodes
            .iter()
            .map(|(load, _)| u32::from(load.cores))
            .sum();
        assert!(
            build.slots.room(None, build.now) >= Some(cores),
            "seed {seed} leaves cores idle"
        );
    }
}
