//! Private nodes with a memory limit: moves processes away from one before its memory runs out.
//!
//! In a cluster the node daemons do that. Here no other job has processes on the nodes, and their
//! state is known at this moment; the policy and its driver are the same. Nothing moves for any other reason.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use cluster::evictions::{Order as Leaves, Resident};
use cluster::learned::Usage;
use cluster::link::Link;
use cluster::load::{Known, Load, NodeId};
use cluster::memory_in_transit::{Foresight, Seen};
use cluster::moves::{Moves, View};
use node::api::job::HOME_NODE;
use node::api::job::{Kept, Listing, Process};
use node::api::reason;
use node::resources::memory::{Counted, Meter};
use node::supervisor_process;
use reasons::Reason;

use super::node_id;
use crate::accounting::fact::Fact;
use crate::inbox::{Destination, Done, Movers, Order};
use crate::job::Job;
use crate::launch;
use crate::process_list;

/// Time from one look to the next.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Time from a sample until a decision based on it takes effect, in seconds, at least; or this many
/// times the interval of samples.
const AHEAD_SECONDS: f64 = 0.5;
const AHEAD_LOOKS: f64 = 3.0;
/// The thread asks for listings, as a tool's does.
const STACK_BYTES: usize = 256 * 1024;

/// Starts to look after the nodes of a job that have a limit.
pub(crate) fn start(job: &Arc<Job>) {
    let Some(limit) = job.setup.memory_per_node else {
        return;
    };
    launch::start_all(job);
    let (done, landed) = mpsc::channel();
    let mut usher = Usher {
        job: Arc::clone(job),
        limit,
        foresight: Foresight::default(),
        began: Instant::now(),
        meters: BTreeMap::new(),
        moves: Moves::default(),
        done,
        landed,
    };
    let started = sys::thread::spawn("ushering", STACK_BYTES, move || {
        loop {
            usher.step();
            thread::sleep(LOOK_INTERVAL);
        }
    });
    if let Err(error) = started {
        tracing::warn!("no thread to monitor the memory of nodes: {error}");
    }
}

struct Usher {
    job: Arc<Job>,
    limit: u64,
    foresight: Foresight,
    began: Instant,
    /// By node.
    meters: BTreeMap<u32, Meter>,
    moves: Moves,
    /// Receives the outcome of each order.
    done: Done,
    landed: mpsc::Receiver<(i32, Result<(), Reason>)>,
}

impl Usher {
    /// Samples all processes, and orders those to leave that must.
    fn step(&mut self) {
        let now = self.began.elapsed();
        while let Ok((pid, outcome)) = self.landed.try_recv() {
            self.moves.land(number(pid), outcome.is_ok(), now);
            if let Err(why) = outcome {
                tracing::info!("process {pid} does not leave its node: {why}");
            }
        }
        let listing = match process_list::of(&self.job) {
            Ok(listing) => listing,
            Err(why) => return tracing::debug!("{why}"),
        };
        let now = self.began.elapsed();
        for process in &listing.processes {
            // A host that did not answer has reported nothing.
            if let Some(memory) = process.memory {
                let seen = Seen {
                    here: node_id(process.node),
                    moving: process.moving,
                    memory,
                };
                self.moves.see(number(process.pid), seen, now);
            }
        }
        let pids: HashSet<i32> = listing
            .processes
            .iter()
            .map(|process| process.pid)
            .collect();
        let lives = |process| i32::try_from(process).is_ok_and(|pid| pids.contains(&pid));
        let passed = self.moves.end_round(lives, &mut self.foresight, now);
        // Where samples are late, so are orders.
        self.foresight.reaction = AHEAD_SECONDS.max(AHEAD_LOOKS * passed.as_secs_f64());
        let loads = self.measure(&listing, now);
        let nodes: BTreeSet<u32> = listing
            .processes
            .iter()
            .map(|process| process.node)
            .collect();
        for here in nodes {
            self.decide(node_id(here), loads.clone(), &listing, now);
        }
    }

    /// Loads of home and of all hosts that are ready, as they are measured.
    fn measure(&mut self, listing: &Listing, now: Duration) -> Vec<Known> {
        let at_home = listing.processes.iter().map(|process| Counted {
            pid: process.pid.cast_unsigned(),
            // The memory here of a process that runs elsewhere is soon freed.
            moving: process.moving || process.node != HOME_NODE,
        });
        let mut counted: Vec<(u32, Vec<Counted>)> = vec![(HOME_NODE, at_home.collect())];
        for host in self.job.hosts.others_ready() {
            if let Some(runtime) = host.runtime.get() {
                let moving = supervisor_process::is_filling(*runtime);
                let guests = supervisor_process::guests(*runtime).into_iter();
                counted.push((
                    host.node,
                    guests.map(|pid| Counted { pid, moving }).collect(),
                ));
            }
        }
        let measured = counted.into_iter().map(|(number, processes)| {
            let limit = self.limit;
            let meter = self.meters.entry(number);
            let memory = meter
                .or_insert_with(|| Meter::of_part(limit))
                .measure(&processes);
            self.job.ledger.record(
                self.job.setup.target,
                Fact::Memory {
                    node: number,
                    limit,
                    used: memory.used,
                },
            );
            // The machine's load and pressure belong to no node.
            let load = Load {
                memory_free: memory.free,
                memory_growth: memory.growth as f32,
                ..Load::idle(node_id(number), memory.total)
            };
            Known { load, taken: now }
        });
        measured.collect()
    }

    /// Orders what must leave a node.
    fn decide(&mut self, at: NodeId, mut loads: Vec<Known>, listing: &Listing, now: Duration) {
        for known in &mut loads {
            self.moves.expect(known, &self.foresight);
        }
        let (here, known): (Vec<Known>, Vec<Known>) =
            loads.iter().partition(|known| known.load.node == at);
        let Some(here) = here.first() else {
            return;
        };
        let home = loads
            .iter()
            .find(|known| known.load.node == node_id(HOME_NODE));
        let of_node = Vec::from_iter(
            listing
                .processes
                .iter()
                .filter(|process| node_id(process.node) == at),
        );
        // All nodes have the same limit, so none has more room for a process that is alone. Its arrival may look like growth.
        if of_node.len() < 2 || listing.kept == Kept::Locked {
            return;
        }
        let may_go =
            |it: &&Process| !it.bound && !it.moving && self.moves.may_try(number(it.pid), now);
        let processes =
            Vec::from_iter(of_node.into_iter().filter(may_go).map(|process| Resident {
                process: number(process.pid),
                home: node_id(HOME_NODE),
                home_load: home.copied().filter(|_| process.node != HOME_NODE),
                allowed: (listing.kept == Kept::Home).then_some(&[]),
                usage: Usage {
                    memory: process.memory.unwrap_or(0),
                    ..Usage::default()
                },
                cores: 0.0,
                growth: self.moves.footprints().growth(number(process.pid)),
            }));
        let view = View {
            here: *here,
            others: &known,
            links: &Link::LOOPBACK,
            now,
        };
        for order in self.moves.decide(&view, &processes, self.foresight) {
            self.carry_out(at, &order, now);
        }
    }

    fn carry_out(&mut self, from: NodeId, order: &Leaves, now: Duration) {
        let (to, Ok(pid)) = (order.decision.node, i32::try_from(order.process)) else {
            return;
        };
        let Ok(number) = u32::try_from(to.0) else {
            return;
        };
        let destination = match number {
            HOME_NODE => Destination::Home,
            _ => match self.job.hosts.ready(number) {
                Ok(host) => Destination::Host(host),
                Err(why) => return tracing::info!("process {pid} does not leave its node: {why}"),
            },
        };
        let why = reason::of(&order.decision, &format!("node {from}"));
        tracing::info!("process {pid} moves {from} → {to}: {why}");
        self.job.narrator.set_reason(Some(pid), Some(&why));
        self.moves.depart(order.process, to, now);
        self.job.inbox.order(Order::Move {
            who: Movers::with(pid),
            to: destination,
            done: self.done.clone(),
        });
    }
}

/// A process as the policy knows it.
fn number(pid: i32) -> u64 {
    u64::from(pid.cast_unsigned())
}
