//! Processes that have come home for a call, or from a lost host, are sent back to the node of their job.

use std::time::{Duration, Instant};

use node::api::job::{HOME_NODE, Kept};
use reasons::Reason;

use super::bound::{Bound, STAY_MAX};
use crate::accounting::profile::cpu_time_us;
use crate::process::inbox::Destination;
use crate::tracer::Tracer;

/// Time in which changes are collected for one check.
const CHECK_AFTER: Duration = Duration::from_millis(20);
/// CPU time in microseconds from which a process that was born at home is worth a move.
const WORKS_US: u64 = 10_000;

impl Tracer {
    /// Returns whether the job sends processes back. In a cluster the policy decides, which moves nothing under `--lock`; but
    /// under `--survive` every fork brings its process home.
    pub(crate) fn sends_back(&self) -> bool {
        let setup = &self.job.setup;
        let is_locked = setup.survive && setup.kept == Kept::Locked;
        (setup.cluster.is_none() || is_locked) && setup.node != HOME_NODE
    }

    /// Returns the processes at home that have come for a call.
    fn bound(&self) -> impl Iterator<Item = (i32, &Bound)> {
        let at_home = self.processes.iter().filter(|(_, p)| !p.is_away());
        at_home.filter_map(|(pid, process)| Some((pid, process.bound.as_ref()?)))
    }

    /// Has them checked soon, because they have changed. Checking at each event would cost more with each process.
    pub(crate) fn check_bound_soon(&mut self) {
        let soon = Instant::now() + CHECK_AFTER;
        self.bound_until = self
            .sends_back()
            .then(|| self.bound_until.map_or(soon, |until| until.min(soon)));
    }

    /// Has process `pid`, which has just come home because of the `loss` of its host, sent to the node of the job.
    pub(crate) fn send_on(&mut self, pid: i32, loss: &Reason) {
        self.check_bound_soon();
        let is_wanted = self.job.setup.survive && self.sends_back();
        if let Some(process) = self.processes.get_mut(pid).filter(|_| is_wanted) {
            process
                .bound
                .get_or_insert_with(|| Bound::over(loss.clone()))
                .retry_now();
        }
    }

    /// Does not wait any longer with those for which the job had no node.
    pub(crate) fn send_back_soon(&mut self) {
        self.check_bound_soon();
        for pid in Vec::from_iter(self.bound().map(|(pid, _)| pid)) {
            if let Some(bound) = self.processes.get_mut(pid).and_then(|p| p.bound.as_mut()) {
                bound.retry_now();
            }
        }
    }

    /// Sends processes that may leave again to the node of the job.
    pub(crate) fn send_back(&mut self) {
        let now = Instant::now();
        if self.bound_until.is_none_or(|until| now < until) {
            return;
        }
        let is_due = |bound: &Bound| !bound.holds() && bound.retry <= now;
        let due = self.bound().filter(|(_, bound)| is_due(bound));
        let due: Vec<i32> = due.map(|(pid, _)| pid).collect();
        for pid in due {
            // Try again later if it does not leave.
            if let Some(bound) = self.processes.get_mut(pid).and_then(|p| p.bound.as_mut()) {
                bound.pause = (bound.pause * 2).min(STAY_MAX);
                bound.retry = now + bound.pause;
            }
            let has_never_left = self
                .job
                .journal
                .stay(pid)
                .is_some_and(|stay| stay.moves == 0);
            if has_never_left && cpu_time_us(pid) < WORKS_US {
                continue;
            }
            let host = self.job.hosts.ready(self.node);
            let sent = host.and_then(|host| self.start_move(pid, &Destination::Host(host)));
            if let Err(why) = &sent {
                self.job.journal.refused(pid, why);
            }
        }
        let free = self.bound().filter(|(_, bound)| bound.until.is_some());
        self.bound_until = free.map(|(_, bound)| bound.retry).min();
    }
}
