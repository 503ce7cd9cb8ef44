//! Processes that have come home for a call, or from a lost host, are sent back to the node of their job.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node::api::job::{HOME_NODE, Kept};
use node::api::job_setup::Setup;

use super::job_node::JobNode;
use crate::accounting::journal::Journal;
use crate::accounting::profile::cpu_time_us;
use crate::job::Job;
use crate::tracer::{Core, Event, STAY_MAX, STAY_MIN};

/// Time in which changes are collected for one check.
const CHECK_AFTER: Duration = Duration::from_millis(20);
/// CPU time in microseconds from which a process that was born at home is worth a move.
const WORKS_US: u64 = 10_000;

/// Returns whether a job sends processes back. In a cluster the policy decides, which moves nothing under `--lock`; but
/// under `--survive` every fork brings its process home.
pub(super) fn is_wanted(setup: &Setup) -> bool {
    let is_locked = setup.survive && setup.kept == Kept::Locked;
    (setup.cluster.is_none() || is_locked) && setup.node != HOME_NODE
}

pub(super) struct SendBack {
    setup: Arc<Setup>,
    journal: Arc<Journal>,
    /// By pid. A process keeps its attempt while it is away: it may come home again for another reason.
    attempts: HashMap<i32, Attempt>,
    next_check: Option<Instant>,
}

/// The next attempt to send a process back.
#[derive(Clone, Copy)]
struct Attempt {
    at: Instant,
    /// Time since the last one.
    pause: Duration,
}

impl SendBack {
    pub(super) fn new(job: &Job) -> SendBack {
        SendBack {
            setup: Arc::clone(&job.setup),
            journal: Arc::clone(&job.journal),
            attempts: HashMap::new(),
            next_check: None,
        }
    }

    pub(super) fn hear(&mut self, core: &Core, event: &Event) {
        match *event {
            _ if !is_wanted(&self.setup) => {}
            Event::Born { pid, parent } if core.deputy(pid).is_none() => {
                if let Some(attempt) = self.attempts.get(&parent).copied() {
                    self.plan(pid, Some(attempt));
                }
            }
            Event::Executed { pid, .. } => self.forget(pid),
            Event::CameHome {
                pid,
                ref from,
                is_bound,
            } => {
                let attempt = match core.bound(pid) {
                    _ if self.setup.survive && from.is_lost() => first_attempt(core, pid),
                    Some(bound) if is_bound => bound.until.map(|at| Attempt {
                        at,
                        pause: bound.stay,
                    }),
                    _ => self.attempts.get(&pid).copied(),
                };
                self.plan(pid, attempt);
            }
            _ => {}
        }
    }

    pub(super) fn forget(&mut self, pid: i32) {
        self.attempts.remove(&pid);
    }

    /// Does not wait any longer with the processes for which the job had no node.
    pub(super) fn retry_all(&mut self, core: &Core) {
        for pid in Vec::from_iter(self.attempts.keys().copied()) {
            self.plan(pid, first_attempt(core, pid));
        }
    }

    /// Replaces the attempt for process `pid`, and has all checked soon. Checking at each event would cost more with each process.
    fn plan(&mut self, pid: i32, attempt: Option<Attempt>) {
        self.forget(pid);
        self.attempts.extend(attempt.map(|attempt| (pid, attempt)));
        let soon = Instant::now() + CHECK_AFTER;
        self.next_check = Some(self.next_check.map_or(soon, |next| next.min(soon)));
    }

    /// Sends processes that may leave again to the job's `node`. Returns when to do that next.
    pub(super) fn poll(&mut self, core: &mut Core, node: &JobNode) -> Option<Instant> {
        let now = Instant::now();
        if now < self.next_check? {
            return self.next_check;
        }
        let mut next = None;
        for (pid, attempt) in &mut self.attempts {
            if core.deputy(*pid).is_some() {
                continue;
            }
            if attempt.at <= now {
                // Try again later if it does not leave.
                attempt.pause = (attempt.pause * 2).min(STAY_MAX);
                attempt.at = now + attempt.pause;
                let has_never_left = self.journal.stay(*pid).is_some_and(|stay| stay.moves == 0);
                if !has_never_left || cpu_time_us(*pid) >= WORKS_US {
                    node.send(core, *pid);
                }
            }
            next = Some(next.map_or(attempt.at, |next: Instant| next.min(attempt.at)));
        }
        self.next_check = next;
        next
    }
}

/// Returns the attempt for as soon as process `pid` may leave; `None`: it may not.
fn first_attempt(core: &Core, pid: i32) -> Option<Attempt> {
    let at = core
        .bound(pid)
        .map_or(Some(Instant::now()), |bound| bound.until)?;
    Some(Attempt {
        at,
        pause: STAY_MIN,
    })
}
