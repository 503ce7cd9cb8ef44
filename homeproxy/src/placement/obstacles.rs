//! What keeps a process from the node that would be best for it. The slots get that as data.

use std::collections::BTreeSet;

use cluster::explanation::Why;
use cluster::slots::Move;
use image::process_state::shared_memory::sharers;
use image::{ImageError, capture};
use reasons::Reason;

use super::{HOME, Placement, node_id, number};
use crate::accounting::idle_time::Cause;
use crate::accounting::obstacles::Obstacle;
use crate::tracer::Core;

impl Placement {
    /// Tells the slots what keeps process `pid` where it is at present.
    pub(super) fn restrain(&mut self, core: &Core, pid: i32) {
        let cpu = self.sampler.slots().usage(pid).unwrap_or_default().cpu;
        let is_bound = match core.deputy(pid) {
            Some(deputy) => deputy.clock.check().is_err(),
            None => core.bound(pid).is_some_and(|bound| bound.holds()),
        };
        let obstacles = [
            (core.is_stopped(pid), Why::Stopped),
            (core.is_busy(pid), Why::InTransit),
            (is_bound, Why::Bound),
            (core.is_tied(pid), Why::Tied),
            (self.named.keeps(core, pid, cpu), Why::Counted),
        ];
        let obstacle = obstacles
            .into_iter()
            .find_map(|(holds, why)| holds.then_some(why));
        let unfit = core.unfit_nodes(pid).into_iter().map(node_id).collect();
        self.sampler
            .report(|slots, _| slots.restrain(pid, obstacle, unfit));
    }

    /// Notes what keeps process `pid` at home, if that lasts, for the user. A lack of the node becomes an obstacle of the job instead.
    pub(super) fn note_stay(&mut self, pid: i32) {
        let cause = || {
            let why = match capture::may_leave(pid, self.accounts.counts(pid)) {
                Err(ImageError::Stays { reason, .. }) => reason,
                _ => self.journal.stay(pid)?.refused?,
            };
            if matches!(why, Reason::IsInit | Reason::Sharer(1, _)) {
                self.obstacles.add(Obstacle::ProcessOne);
                return None;
            }
            let name = sys::proc_text::read(format!("/proc/{pid}/comm")).ok()?;
            why.is_lasting()
                .then(|| Cause::Stays(name.trim_end().to_owned(), why.to_string()))
        };
        let cause = self.sampler.gives_slots().then(cause).flatten();
        self.sampler.note_stay(pid, cause);
    }

    /// Returns whether the `moves` of a pool at home are withdrawn, because some of their nodes could not share its memory.
    pub(super) fn withdraws_for_sharing(&mut self, core: &Core, moves: &[Move]) -> bool {
        let Some(first) = moves
            .first()
            .filter(|it| it.claim.is_some() && core.deputy(it.pid).is_none())
        else {
            return false;
        };
        let mut pool = self.pool_of(first.pid);
        pool.retain(|pid| *pid != first.pid);
        if sharers(first.pid, &pool, |_| false).is_empty() {
            return false;
        }
        let mut isolated =
            BTreeSet::from_iter(moves.iter().map(|it| it.decision.node).chain([HOME]));
        isolated.retain(|node| {
            let checked = match *node {
                HOME => self.launcher.near_host().map(drop),
                _ => (self.hosts.ready(number(*node)))
                    .map_or(Ok(()), |host| host.check_shares_pages()),
            };
            let obstacle = checked.err().and_then(Obstacle::of_pool);
            obstacle
                .map(|obstacle| self.obstacles.add(obstacle))
                .is_some()
        });
        !isolated.is_empty()
            && self
                .sampler
                .report(|slots, now| slots.keep_together(moves, &isolated, now))
    }
}
