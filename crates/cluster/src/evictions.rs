//! The moves that the node daemon orders itself, because their cause concerns all jobs: a node drains, or runs out of memory.
//!
//! In this order: guests of a home that drains; guests of a node that drains; whatever must go so that memory suffices
//! (`ushering.rs`). Where they go is for the [chooser](crate::choice).

use std::time::Duration;

use crate::choice::{self, Nature, Options, Request, Stage};
use crate::explanation::{Decision, Figures, Why};
use crate::learned::Usage;
use crate::link::{Links, Traffic};
use crate::load::{JOBS_VERSION, Known, Load, NodeId};
use crate::memory_in_transit::Foresight;
use crate::nodes::{Counts, Nodes, Offer};
use crate::tuning::{LIFETIME, LOAD_AGE_MAX, LONG_SECONDS};
use crate::ushering::usher;

/// A process that runs on the node in question, and may be moved.
#[derive(Debug, Clone, Copy)]
pub struct Resident<'a> {
    /// Identifies the process for the caller.
    pub process: u64,
    /// Its home node.
    pub home: NodeId,
    /// For a guest: the load of its home; `None` if it returns only as a last resort.
    pub home_load: Option<Known>,
    /// The nodes that it may use besides its home; `None`: all.
    pub allowed: Option<&'a [NodeId]>,
    /// Its CPU time in seconds and its traffic on this node, and its memory.
    pub usage: Usage,
    /// The cores that it holds.
    pub cores: f64,
    /// Growth of its memory in bytes a second.
    pub growth: f64,
}

/// State of a node at the moment of a decision.
#[derive(Debug, Clone, Copy)]
pub struct Step<'a> {
    /// This node.
    pub here: &'a Load,
    /// Processes that run here.
    pub processes: &'a [Resident<'a>],
    /// Other nodes; what is in transit to them counts as arrived.
    pub known: &'a [Known],
    /// Links between homes and hosts.
    pub links: &'a dyn Links,
    /// Bytes in use here by processes that are in transit to other nodes.
    pub leaving: u64,
    /// How fast an eviction frees memory.
    pub foresight: Foresight,
    /// Present time.
    pub now: Duration,
}

/// A process that is to move.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Order {
    /// The process.
    pub process: u64,
    /// Its new node, and the reason.
    pub decision: Decision,
}

/// Decides what leaves in this step.
pub fn evict(step: &Step<'_>) -> Vec<Order> {
    let guests = || step.processes.iter().filter(|it| it.home != step.here.node);
    let is_called = |guest: &&Resident<'_>| guest.home_load.is_some_and(|it| it.load.closed);
    let called = guests().filter(is_called);
    let orders = Vec::from_iter(called.map(|guest| step.send_home(guest, Why::HomeDrains)));
    match () {
        () if !orders.is_empty() => orders,
        () if step.here.closed => {
            let mut plan = Plan::default();
            for guest in guests() {
                let order = step.send(guest, Why::Draining, &plan, |_| true);
                plan.add(
                    guest,
                    order.unwrap_or_else(|| step.send_home(guest, Why::Draining)),
                );
            }
            plan.orders
        }
        () => usher(step),
    }
}

/// The orders of one step. Each counts on its new node before the next process is considered.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) orders: Vec<Order>,
    /// Bytes that leave, and their growth a second.
    pub(crate) memory: u64,
    pub(crate) growth: f64,
    /// What each target has been promised.
    cores: Counts,
    bytes: Counts,
    growths: Counts,
}

impl Plan {
    pub(crate) fn add(&mut self, process: &Resident<'_>, order: Order) {
        let to = order.decision.node;
        self.memory = self.memory.saturating_add(process.usage.memory);
        self.growth += process.growth;
        self.cores.add(to, process.cores);
        self.bytes.add(to, process.usage.memory as f64);
        self.growths.add(to, process.growth);
        self.orders.push(order);
    }

    /// Returns the bytes that go to `node`.
    pub(crate) fn bytes_for(&self, node: NodeId) -> u64 {
        self.bytes.on(node) as u64
    }

    /// Returns the node as it is when everything has arrived.
    fn as_if_done(&self, known: &Known) -> Known {
        let (mut known, node) = (*known, known.load.node);
        known.load.memory_free = known.load.memory_free.saturating_sub(self.bytes_for(node));
        known.load.memory_growth += self.growths.on(node) as f32;
        known
    }
}

impl Step<'_> {
    /// Orders a process to the best of the nodes that are `fit` after the `plan`; `None` if it can go to none.
    pub(crate) fn send(
        &self,
        process: &Resident<'_>,
        why: Why,
        plan: &Plan,
        is_fit: impl Fn(&Known) -> bool,
    ) -> Option<Order> {
        let is_open = |known: &&Known| {
            let load = &known.load;
            load.node != process.home
                && !load.closed
                && load.version == JOBS_VERSION
                && known.age(self.now) <= LOAD_AGE_MAX
                && process.allowed.is_none_or(|all| all.contains(&load.node))
        };
        let places = self.known.iter().filter(is_open).chain(&process.home_load);
        let places = places.map(|known| plan.as_if_done(known)).filter(is_fit);
        let offer = |load: Load| Offer::new(load, self.links.between(process.home, load.node));
        let offers = Vec::from_iter(
            places
                .map(|known| known.load)
                .chain([*self.here])
                .map(offer),
        );
        let mut nodes = Nodes::new(process.home, Options::default());
        nodes.salt = Some(process.process);
        nodes.offer(&offers, [&Counts::default(); 2], false);
        let cpu = (LIFETIME * process.usage.cpu).max(LONG_SECONDS);
        let request = Request {
            stage: Stage::Ordered(why),
            nature: Nature::Computes,
            executable: None,
            usage: Usage {
                cpu,
                traffic: match process.cores > 0.0 {
                    true => process.usage.rate().times(cpu),
                    false => Traffic::default(),
                },
                ..process.usage
            },
            threads: process.cores.max(1.0),
            here: self.here.node,
            barred: &[self.here.node],
            taken: &plan.cores,
            pool: &Counts::default(),
        };
        let decision = choice::choose(&request, &nodes, self.now);
        (decision.node != self.here.node).then_some(Order {
            process: process.process,
            decision,
        })
    }

    fn send_home(&self, guest: &Resident<'_>, why: Why) -> Order {
        let figures = Figures {
            load: f64::from(self.here.runnable) / f64::from(self.here.cores),
            memory: guest.usage.memory,
            memory_free: self.here.memory_free,
            ..Figures::default()
        };
        Order {
            process: guest.process,
            decision: Decision {
                node: guest.home,
                why,
                figures,
            },
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::link::Link;
    use crate::load::tests::idle;

    pub(crate) const MIB: u64 = 1 << 20;
    const NOW: Duration = Duration::from_secs(100);

    /// A process on node 1.
    pub(crate) fn resident(process: u64, home: u64) -> Resident<'static> {
        Resident {
            process,
            home: NodeId(home),
            home_load: (home != 1).then(|| known(idle(home))),
            allowed: None,
            usage: Usage {
                cpu: 30.0,
                memory: 100 * MIB,
                ..Usage::default()
            },
            cores: 1.0,
            growth: 0.0,
        }
    }

    pub(crate) fn known(load: Load) -> Known {
        Known { load, taken: NOW }
    }

    pub(crate) fn step<'a>(
        here: &'a Load,
        processes: &'a [Resident<'a>],
        known: &'a [Known],
    ) -> Step<'a> {
        Step {
            here,
            processes,
            known,
            links: &Link::LOOPBACK,
            leaving: 0,
            foresight: Foresight::default(),
            now: NOW,
        }
    }

    fn orders(here: Load, processes: &[Resident<'_>], known: &[Known]) -> Vec<(u64, u64, Why)> {
        let orders = evict(&step(&here, processes, known)).into_iter();
        Vec::from_iter(orders.map(|it| (it.process, it.decision.node.0, it.decision.why)))
    }

    #[test]
    fn guests_of_a_home_that_drains_are_called_home() {
        let mut called = resident(10, 9);
        called.home_load = Some(known(Load {
            closed: true,
            ..idle(9)
        }));
        assert_eq!(
            orders(idle(1), &[called, resident(12, 8)], &[]),
            [(10, 9, Why::HomeDrains)]
        );
    }

    #[test]
    fn a_node_that_drains_spreads_its_guests_and_keeps_its_own() {
        let (closed, why) = (
            Load {
                closed: true,
                ..idle(1)
            },
            Why::Draining,
        );
        let all = [resident(10, 9), resident(11, 9), resident(12, 1)];
        assert_eq!(orders(closed, &all, &[]), [(10, 9, why), (11, 9, why)]);
        assert_eq!(
            orders(closed, &all, &[known(idle(2))]),
            [(10, 9, why), (11, 2, why)]
        );
    }

    #[test]
    fn a_guest_goes_home_rather_than_to_a_node_that_is_unfit() {
        let closed = Load {
            closed: true,
            ..idle(1)
        };
        let guest = Resident {
            home_load: None,
            allowed: Some(&[NodeId(2)]),
            ..resident(10, 9)
        };
        let goes_to = |other| orders(closed, &[guest], &[other])[0].1;
        assert_eq!(goes_to(known(idle(2))), 2);
        for unfit in [
            known(idle(3)),
            known(Load {
                closed: true,
                ..idle(2)
            }),
            known(Load {
                version: 1,
                ..idle(2)
            }),
            known(Load {
                guests: 1,
                guests_max: 1,
                ..idle(2)
            }),
            known(Load {
                memory_free: 0,
                ..idle(2)
            }),
            Known {
                taken: Duration::ZERO,
                ..known(idle(2))
            },
        ] {
            assert_eq!(goes_to(unfit), 9, "{unfit:?}");
        }
    }
}
