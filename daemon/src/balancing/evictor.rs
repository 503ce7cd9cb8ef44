//! Orders the [evictions](cluster::evictions) of this node's processes, wherever they run.
//!
//! For those elsewhere it uses the load that their node has reported. So guests leave a node that drains or is short of memory,
//! although that node does not ask.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use cluster::evictions::{Order, Resident};
use cluster::load::{Known, NodeId};
use cluster::memory_in_transit::{Foresight, Seen};
use cluster::moves::{Moves, View};
use cluster::tuning::MOVING_MAX;
use node::api::scheduling::Moved;
use node::api::{job, reason};
use sys::thread::lock;

use super::pace::Pace;
use super::processes::{Jobs, Looked, owner};
use super::{grants, offers};
use crate::{Daemon, STACK_BYTES};

/// Bounds of the time from one look at this node's processes to the next.
const STEP: Duration = Duration::from_millis(500);
const STEP_MAX: Duration = Duration::from_secs(10);
/// That time is at least this multiple of the CPU time that jobs need for a look, so that looking takes little of a core.
const STEP_OF_LOOK: u32 = 20;
/// The same multiple, and its limit, while all nodes are [calm](cluster::load::Load::is_calm).
const CALM_STEP_OF_LOOK: u32 = 200;
const CALM_STEP_MAX: Duration = Duration::from_secs(5);
/// Greatest age of this node's memory figures.
const OWN_AGE: Duration = Duration::from_millis(300);

struct Evictor {
    daemon: Arc<Daemon>,
    jobs: Jobs,
    moves: Moves,
    /// Receives the outcome of each move: the pid, and whether the process has moved.
    done: mpsc::Sender<(i32, bool)>,
    landed: mpsc::Receiver<(i32, bool)>,
}

/// Runs until the daemon ends.
pub(crate) fn run(daemon: &Arc<Daemon>) {
    let (done, landed) = mpsc::channel();
    let mut evictor = Evictor {
        daemon: Arc::clone(daemon),
        jobs: Jobs::default(),
        moves: Moves::default(),
        done,
        landed,
    };
    let pace = Pace::new();
    loop {
        let (cost, looked) = (evictor.step(), Instant::now());
        thread::sleep(
            (cost * STEP_OF_LOOK)
                .max(pace.pause(cost))
                .clamp(STEP, STEP_MAX),
        );
        while looked.elapsed() < CALM_STEP_MAX.min(cost * CALM_STEP_OF_LOOK) && evictor.is_calm() {
            thread::sleep(STEP);
        }
    }
}

impl Evictor {
    fn is_calm(&self) -> bool {
        let (others, own) = (offers::known(&self.daemon), offers::own(&self.daemon));
        self.moves.under_way() == 0 && others.iter().chain(&own).all(|it| it.load.is_calm())
    }

    /// Looks, and orders what is right. Returns what the look has cost.
    fn step(&mut self) -> Duration {
        while let Ok((pid, has_moved)) = self.landed.try_recv() {
            self.moves
                .land(number(pid), has_moved, self.daemon.began.elapsed());
        }
        let (mut looked, cost) = self.jobs.look(&self.daemon);
        let now = self.daemon.began.elapsed();
        for (pid, process) in &mut looked {
            let (here, moving, memory) = (process.here, process.leaving, process.usage.memory);
            if process.is_reported {
                self.moves.see(
                    number(*pid),
                    Seen {
                        here,
                        moving,
                        memory,
                    },
                    now,
                );
            }
            process.usage.memory = self
                .moves
                .footprints()
                .moving(number(*pid))
                .unwrap_or(memory);
            process.leaving |= self.moves.is_under_way(number(*pid));
        }
        let lives = |process| i32::try_from(process).is_ok_and(|pid| looked.contains_key(&pid));
        let mut foresight = Foresight::default();
        let interval = self.moves.end_round(lives, &mut foresight, now);
        // Where looks are late, so are orders.
        foresight.reaction += interval.saturating_sub(STEP).as_secs_f64();
        lock(&self.daemon.other_moves).record(&self.daemon, &looked);
        lock(&self.daemon.looked).clone_from(&looked);
        if self.daemon.config.balance.migrate {
            for node in BTreeSet::from_iter(looked.values().map(|process| process.here)) {
                for order in self.decide(node, &looked, foresight).unwrap_or_default() {
                    self.carry_out(&order, &looked);
                }
            }
        }
        cost
    }

    /// Decides which processes leave a node now; `None`: its load is not known.
    fn decide(
        &self,
        node: NodeId,
        looked: &HashMap<i32, Looked>,
        foresight: Foresight,
    ) -> Option<Vec<Order>> {
        let (mut own, mut known) = (offers::own(&self.daemon)?, offers::known(&self.daemon));
        let (home, now) = (own.load.node, own.taken);
        own.taken = now.saturating_sub(OWN_AGE);
        // Anew for each node: what was ordered somewhere before counts there.
        for known in known.iter_mut().chain([&mut own]) {
            self.moves.expect(known, &foresight);
        }
        let links = lock(&self.daemon.links).to(known.iter().map(|known| known.load.node));
        let (here, others): (Vec<Known>, _) = known
            .iter()
            .chain([&own])
            .partition(|it| it.load.node == node);
        let may_go = |(pid, it): &(&i32, &Looked)| {
            it.here == node
                && it.is_movable
                && !it.leaving
                && self.moves.may_try(number(**pid), now)
        };
        let mut residents =
            Vec::from_iter(looked.iter().filter(may_go).map(|(pid, process)| Resident {
                process: number(*pid),
                home,
                home_load: (node != home && !self.daemon.spares_home()).then_some(own),
                allowed: process.allowed.as_deref(),
                usage: process.usage,
                cores: process.cores,
                growth: self.moves.footprints().growth(number(*pid)),
            }));
        residents.sort_unstable_by_key(|resident| resident.process);
        let view = View {
            here: *here.first()?,
            others: &others,
            links: &links,
            now,
        };
        Some(self.moves.decide(&view, &residents, foresight))
    }

    /// Starts a move, and has a thread wait for it. With too many under way, it is ordered again in the next step.
    fn carry_out(&mut self, order: &Order, looked: &HashMap<i32, Looked>) -> Option<()> {
        let (pid, decision) = (i32::try_from(order.process).ok()?, &order.decision);
        let process = looked
            .get(&pid)
            .filter(|_| self.moves.under_way() < MOVING_MAX)?;
        let (daemon, done, proxy) = (Arc::clone(&self.daemon), self.done.clone(), process.proxy);
        let from = daemon.name_of(process.here)?;
        let mut moved = Moved {
            pid,
            name: process.name.clone(),
            reason: reason::of(decision, &from),
            from,
            to: daemon.name_of(decision.node)?,
            why: decision.why,
            result: None,
            overdrawn: 0.0,
        };
        lock(&daemon.other_moves).set_ordered(pid, Some(decision.node));
        let user = owner(pid).unwrap_or(0);
        let started = sys::thread::spawn("migrate", STACK_BYTES, move || {
            let result = migrate(proxy, pid, &moved.to, &moved.reason);
            // Fails if the daemon ends.
            let _ = done.send((pid, result.is_ok()));
            moved.result = Some(result.map_err(|error| format!("{error:#}")));
            grants::record(&daemon, user, &moved);
        });
        started
            .inspect_err(|error| tracing::warn!("no thread to move process {pid}: {error}"))
            .ok()?;
        self.moves
            .depart(order.process, decision.node, self.daemon.began.elapsed());
        Some(())
    }
}

/// A process as the policy knows it.
fn number(pid: i32) -> u64 {
    u64::from(pid.cast_unsigned())
}

/// Moves a process of the job of this home proxy for the reason `why`, and waits for what comes of it.
fn migrate(proxy: i32, pid: i32, to: &str, why: &str) -> anyhow::Result<()> {
    let migrated = job::migrate_because(proxy, pid, to, why)?;
    match migrated.stayed.into_iter().next() {
        Some((_, why)) => bail!("{why}"),
        None => Ok(()),
    }
}
