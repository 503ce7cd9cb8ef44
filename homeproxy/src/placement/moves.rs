//! Carries out the moves that the slots decide. A process goes on computing where it is until its move is granted, and its next
//! host has its files and its [template](crate::migration::to_host::templates). A newborn worker stops before its memory is sent:
//! it would soon write most of that, and other workers have a use for its core.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};

use cluster::explanation::Why;
use cluster::grants::Answer;
use cluster::load::NodeId;
use cluster::slots::{Move, Outcome, Slots};
use cluster::tuning::SLOWEST_HOST;
use node::api::job::Sharers;
use node::api::reason;
use node::api::scheduling::Moved;
use reasons::{Outlook, Reason};
use sys::thread::SMALL_STACK_BYTES;

use super::offers::Offers;
use super::{HOME, Placement, daemon, node_of, number};
use crate::accounting::fact::Fact;
use crate::hosts::Hosts;
use crate::inbox::{Destination, Inbox, Movers, Request};
use crate::job::Job;
use crate::launch::Launcher;
use crate::tracer::Core;

/// Most guests of the near host that move at once: all of their memory passes through the home proxy.
const PACED_MAX: usize = 4;

/// The moves that are not over.
pub(super) struct Moves {
    preparer: Preparer,
    /// Number of the last batch: the moves that were decided together.
    batches: u64,
    pending: BTreeMap<i32, Pending>,
    /// The living guests that have been told to leave the near host.
    paced: BTreeSet<i32>,
}

struct Pending {
    batch: u64,
    planned: Move,
    stage: Stage,
}

enum Stage {
    Preparing,
    Ready,
    /// Since then; its outcome will come.
    Begun(Instant, Receiver<(i32, Result<(), Reason>)>),
}

/// What the thread of a batch needs.
#[derive(Clone)]
struct Preparer {
    launcher: Launcher,
    hosts: Arc<Hosts>,
    inbox: Arc<Inbox>,
    offers: Offers,
    has_daemon: bool,
}

impl Moves {
    pub(super) fn new(job: &Arc<Job>, offers: &Offers) -> Moves {
        Moves {
            preparer: Preparer {
                launcher: Launcher::of(job),
                hosts: Arc::clone(&job.hosts),
                inbox: Arc::clone(&job.inbox),
                offers: offers.clone(),
                has_daemon: job.setup.cluster.is_some(),
            },
            batches: 0,
            pending: BTreeMap::new(),
            paced: BTreeSet::new(),
        }
    }

    /// Prepares `moves`, which rest on the offers of this `version`. [`Request::MovesPrepared`] follows for each that has a claim.
    pub(super) fn prepare(&mut self, moves: Vec<Move>, version: u64, slots: &Slots) {
        let are_newborn = moves.iter().all(|it| slots.is_newborn(it.pid));
        self.batches += 1;
        let (preparer, batch) = (self.preparer.clone(), self.batches);
        let claimed = Vec::from_iter(moves.iter().copied().filter(|it| it.claim.is_some()));
        let is_preparing = !claimed.is_empty()
            && sys::thread::spawn("prepare-moves", SMALL_STACK_BYTES, move || {
                preparer.run(batch, &claimed, version, are_newborn)
            })
            .is_ok();
        for planned in moves {
            let stage = match is_preparing && planned.claim.is_some() {
                true => Stage::Preparing,
                false => Stage::Ready,
            };
            self.pending.insert(
                planned.pid,
                Pending {
                    batch,
                    planned,
                    stage,
                },
            );
        }
    }

    /// Returns the node to which process `pid` is about to move.
    pub(super) fn next_node(&self, pid: i32) -> Option<NodeId> {
        Some(self.pending.get(&pid)?.planned.decision.node)
    }

    /// Whether the move of process `pid` may begin now. Those of one pool begin together, since its workers may share memory; but
    /// guests of the near host run apart already.
    fn has_turn(&self, core: &Core, pid: i32) -> bool {
        let is_in_transit = |pid| core.deputy(pid).is_some_and(|of| of.is_in_transit());
        let leaving = self
            .paced
            .iter()
            .filter(|pid| core.is_busy(**pid) || is_in_transit(**pid));
        !is_near(core, pid) || leaving.count() < PACED_MAX
    }
}

fn is_near(core: &Core, pid: i32) -> bool {
    core.deputy(pid).is_some_and(|of| of.host.is_near())
}

impl Preparer {
    fn run(&self, batch: u64, moves: &[Move], version: u64, are_newborn: bool) {
        let tell = |answer, is_meant: &dyn Fn(NodeId) -> bool| {
            let pids = moves
                .iter()
                .filter(|it| is_meant(it.decision.node))
                .map(|it| it.pid)
                .collect();
            self.inbox.request(Request::MovesPrepared {
                batch,
                pids,
                answer,
            });
        };
        let claims = Vec::from_iter(moves.iter().filter_map(|it| Some((it.pid, it.claim?))));
        let answer = match self.has_daemon {
            true => daemon::claim(&claims, version, &self.hosts.nodes, daemon::TIMEOUT),
            false => Answer::Granted,
        };
        if answer != Answer::Granted {
            tell(answer, &|_| true);
            if answer == Answer::Outdated {
                self.offers.renew(daemon::TIMEOUT);
            }
            return;
        }
        if are_newborn {
            tell(answer, &|_| true);
        }
        let mut readers = BTreeMap::from_iter(moves.iter().map(|it| (it.decision.node, it.pid)));
        readers.remove(&HOME);
        let (sent, arrivals) = mpsc::channel();
        let mut late = BTreeSet::new();
        for (node, pid) in readers {
            let (launcher, sent) = (self.launcher.clone(), sent.clone());
            let runs_on = |it: &&Move| it.decision.node == node && !are_newborn;
            let movers = moves.iter().filter(runs_on).count();
            let send = move || {
                sent.send((node, launcher.send_ahead(pid, number(node), movers)))
                    .is_ok()
            };
            late.extend(
                sys::thread::spawn("templates", SMALL_STACK_BYTES, send)
                    .map(|_| node)
                    .ok(),
            );
        }
        drop(sent);
        if are_newborn {
            return;
        }
        // The first host has to keep its template until the moves begin.
        let mut kept = Vec::from_iter(arrivals.recv());
        let until = Instant::now() + SLOWEST_HOST;
        let next = || {
            arrivals
                .recv_timeout(until.saturating_duration_since(Instant::now()))
                .ok()
        };
        kept.extend(std::iter::from_fn(next));
        kept.iter().for_each(|(node, _)| _ = late.remove(node));
        tell(answer, &|node| !late.contains(&node));
        drop(kept);
        for (late, _template) in arrivals {
            tell(answer, &|node| node == late);
        }
    }
}

impl Placement {
    /// Takes in [`Request::MovesPrepared`].
    pub(crate) fn moves_prepared(&mut self, batch: u64, pids: &[i32], answer: Answer) {
        for pid in pids {
            let Some(pending) = self
                .moves
                .pending
                .get_mut(pid)
                .filter(|it| it.batch == batch)
            else {
                continue;
            };
            let outcome = match answer {
                Answer::Granted => {
                    pending.stage = Stage::Ready;
                    continue;
                }
                Answer::Outdated => Outcome::Withdrawn,
                Answer::Deferred => Outcome::Hindered,
            };
            self.moves.pending.remove(pid);
            self.sampler
                .report(|slots, now| slots.end_move(*pid, outcome, now));
        }
    }

    /// Begins the moves that are ready, and ends those whose outcome has come.
    pub(super) fn continue_moves(&mut self, core: &mut Core) {
        for pid in Vec::from_iter(self.moves.pending.keys().copied()) {
            let outcome = match &self.moves.pending[&pid].stage {
                Stage::Preparing => continue,
                Stage::Ready if !self.sampler.slots().is_move_wanted(pid) => None,
                Stage::Ready if !self.moves.has_turn(core, pid) => continue,
                Stage::Ready => match self.begin_move(core, pid) {
                    Ok(()) => continue,
                    Err(why) => {
                        self.ledger.record(pid, Fact::Refused { reason: &why });
                        Some(Err(why))
                    }
                },
                Stage::Begun(_, outcome) => match outcome.try_recv() {
                    Err(TryRecvError::Empty) => continue,
                    outcome => outcome.ok().map(|(_, result)| result),
                },
            };
            if matches!(outcome, Some(Err(_))) && core.deputy(pid).is_none() {
                self.note_stay(pid);
            }
            self.end_move(pid, outcome);
        }
    }

    fn begin_move(&mut self, core: &mut Core, pid: i32) -> Result<(), Reason> {
        let decision = self.moves.pending[&pid].planned.decision;
        let (to, sharers) = match decision.why {
            Why::JobNode => (Destination::Host(self.node.host()?), Sharers::Together),
            _ => {
                core.deputy(pid).map_or(Ok(()), |it| it.clock.check())?;
                (self.destination(decision.node)?, Sharers::Trial)
            }
        };
        self.moves.paced.retain(|pid| core.has(*pid));
        self.moves.paced.extend(is_near(core, pid).then_some(pid));
        let (done, outcome) = mpsc::channel();
        core.request_move(
            Movers {
                pid,
                all: false,
                sharers,
                stops_at_once: self.sampler.slots().is_newborn(pid),
            },
            &to,
            &done,
        );
        if let Ok((_, result)) = outcome.try_recv() {
            result?;
        }
        if decision.why != Why::JobNode {
            let here = self.hosts.nodes.name(number(node_of(core, pid)));
            self.narrator
                .set_reason(Some(pid), Some(&reason::of(&decision, &here)));
        }
        if let Some(pending) = self.moves.pending.get_mut(&pid) {
            pending.stage = Stage::Begun(Instant::now(), outcome);
        }
        Ok(())
    }

    /// Tells the slots and the node daemon what has come of the move of process `pid`; `None`: nothing has.
    pub(super) fn end_move(&mut self, pid: i32, result: Option<Result<(), Reason>>) {
        let Some(Pending { planned, stage, .. }) = self.moves.pending.remove(&pid) else {
            return;
        };
        self.narrator.set_reason(Some(pid), None);
        let outcome = match &result {
            Some(Ok(())) => Outcome::Arrived,
            Some(Err(Reason::Stopped | Reason::GroupStopped)) => Outcome::Hindered,
            // That attempt has kept the process waiting.
            Some(Err(Reason::DoesNotStop)) => Outcome::Refused,
            Some(Err(why)) if why.outlook() != Outlook::Momentary => Outcome::Refused,
            _ => Outcome::Hindered,
        };
        self.sampler
            .report(|slots, now| slots.end_move(pid, outcome, now));
        let Some(claim) = planned.claim else { return };
        let took = match stage {
            Stage::Begun(since, _) if claim.charge > 0.0 => since.elapsed(),
            _ => Duration::ZERO,
        };
        let [from, to] =
            [claim.from.unwrap_or(HOME), claim.to].map(|it| self.hosts.nodes.name(number(it)));
        let name = sys::proc_text::read(format!("/proc/{pid}/comm")).unwrap_or_default();
        self.offers.tell_moved(Moved {
            pid,
            name: name.trim_end().to_owned(),
            reason: reason::of(&planned.decision, &from),
            from,
            to,
            why: planned.decision.why,
            result: result.map(|result| result.map_err(|why| why.to_string())),
            overdrawn: (took.as_secs_f64() - claim.charge).max(0.0),
        });
    }
}
