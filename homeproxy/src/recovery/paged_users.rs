//! Snapshots of guests that run apart. Those of one host have theirs together, and what they write is
//! [staged](crate::shared_memory::coherence) until the next one.

use std::sync::Arc;

use crate::process::deputy::Deputy;
use crate::process::inbox::Returned;
use crate::tracer::Tracer;

impl Tracer {
    /// Begins the snapshots that staged pages wait for, and releases the pages that will get none.
    pub(crate) fn settle_stages(&mut self) {
        let coherence = Arc::clone(&self.job.mapped.shared.coherence);
        for stage in coherence.stages() {
            let users = stage
                .users
                .iter()
                .filter_map(|pid| self.job.deputies.deputy(*pid));
            let users = Vec::from_iter(users.filter(|of| of.host.number == stage.host));
            if users.iter().any(|of| of.recovery.is_frozen()) {
                continue;
            }
            let is_stuck = |of: &Arc<Deputy>| {
                of.recovery.is_failing()
                    || self
                        .tracees
                        .get(&of.pid)
                        .is_some_and(|leader| leader.stopped)
            };
            let covered = users
                .first()
                .filter(|first| self.covered_group(first).is_ok());
            match covered.filter(|_| !(stage.has_pages && users.iter().any(is_stuck))) {
                None => coherence.end_stage(stage.host),
                // ESRCH: it has ended.
                Some(first) if stage.has_pages && self.can_be_recalled(first.pid) => {
                    drop(self.begin_snapshot(first.pid, u64::MAX))
                }
                Some(_) => {}
            }
        }
    }

    /// Releases what a group has written before its images were taken. If those are its snapshots of a `round`, staging goes on.
    pub(super) fn commit_pages(&self, group: &[Returned], round: Option<u64>) {
        let shared = &self.job.mapped.shared;
        let Some(host) = group
            .iter()
            .find(|of| of.image.paged_objects().next().is_some())
            .map(|of| &of.deputy.host)
        else {
            return;
        };
        shared.coherence.end_stage(host.number);
        let users = Vec::from_iter(group.iter().map(|of| of.pid));
        let is_missing =
            |pid| !users.contains(&pid) && self.is_at(pid, host) && shared.is_apart(pid);
        if let Some(round) = round.filter(|_| !self.processes.pids().any(is_missing)) {
            shared.coherence.begin_stage(host.number, round, users);
        }
    }

    /// Drops what a lost `group` has written since its snapshots, and fetches all other pages. Returns whether they are here.
    pub(super) fn roll_back_pages(&mut self, group: &[Arc<Deputy>]) -> Result<bool, String> {
        let mut are_here = true;
        for deputy in group {
            let image = deputy.recovery.with_snapshot(|of| of.image().clone());
            let Some(image) = image.filter(|of| of.paged_objects().next().is_some()) else {
                continue;
            };
            if !self
                .job
                .mapped
                .shared
                .coherence
                .roll_back(deputy.host.number, image.paged_objects())
            {
                return Err("other nodes have seen its writes to shared memory".to_owned());
            }
            are_here &= self.has_gathered_pages(&image);
        }
        Ok(are_here)
    }
}
