//! Processes that have come home for a call, or from a lost host, are sent back to the node of their job.

use std::time::Instant;

use node::api::job::{HOME_NODE, Kept};

use super::bound::{Bound, STAY_MAX};
use crate::process::inbox::Destination;
use crate::tracer::Tracer;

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

    /// Returns when the next of them is sent back.
    pub(crate) fn bound_until(&self) -> Option<Instant> {
        if !self.sends_back() {
            return None;
        }
        let free = self.bound().filter(|(_, bound)| bound.until.is_some());
        free.map(|(_, bound)| bound.retry).min()
    }

    /// Has process `pid`, which has just come home because of the `loss` of its host, sent to the node of the job.
    pub(crate) fn send_on(&mut self, pid: i32, loss: &str) {
        let is_wanted = self.job.setup.survive && self.sends_back();
        if let Some(process) = self.processes.get_mut(pid).filter(|_| is_wanted) {
            process
                .bound
                .get_or_insert_with(|| Bound::over(loss.to_owned()))
                .retry_now();
        }
    }

    /// Does not wait any longer with those for which the job had no node.
    pub(crate) fn send_back_soon(&mut self) {
        for pid in Vec::from_iter(self.bound().map(|(pid, _)| pid)) {
            if let Some(bound) = self.processes.get_mut(pid).and_then(|p| p.bound.as_mut()) {
                bound.retry_now();
            }
        }
    }

    /// Sends processes that may leave again to the node of the job.
    pub(crate) fn send_back(&mut self) {
        if !self.sends_back() {
            return;
        }
        let now = Instant::now();
        let is_due = |bound: &Bound| !bound.holds() && bound.retry <= now;
        let due = self.bound().filter(|(_, bound)| is_due(bound));
        let due: Vec<i32> = due.map(|(pid, _)| pid).collect();
        for pid in due {
            // Try again later if it does not leave.
            if let Some(bound) = self.processes.get_mut(pid).and_then(|p| p.bound.as_mut()) {
                bound.pause = (bound.pause * 2).min(STAY_MAX);
                bound.retry = now + bound.pause;
            }
            let host = self.job.hosts.ready(self.node);
            let sent = host
                .map_err(Into::into)
                .and_then(|host| self.start_move(pid, &Destination::Host(host)));
            if let Err(why) = &sent {
                self.job.journal.refused(pid, &why.to_string());
            }
        }
    }
}
