//! Processes that run apart come together again, at home: when one of them has to, when they wait too long for
//! each other's pages, and when all of them are on the home node anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};

use image::process_state::shared_memory;
use image::{Image, ImageError};
use node::api::job::HOME_NODE;
use reasons::Reason;
use sys::ptrace;

use super::shared_files::paged::Use;
use super::trial::Look;
use crate::hosts::Host;
use crate::tracer::Tracer;

/// Time from one look at the processes that run apart to the next.
const INTERVAL: Duration = Duration::from_millis(200);
/// Recalls after which the user is told of a guest that cannot follow its shared memory home. It continues until
/// it touches that memory, and is recalled again at each look.
const REFUSALS_TOLD: u32 = 100;

impl Tracer {
    /// Brings the pages of a process's paged objects home, and recalls their other users. Returns whether the
    /// pages are here.
    pub(crate) fn has_gathered_pages(&mut self, image: &Image) -> bool {
        let why = Reason::SharerCameHome(image.pid);
        for pid in self.job.mapped.shared.close_for(image, &why) {
            self.gather_guest(pid, &why);
        }
        let coherence = &self.job.mapped.shared.coherence;
        !image
            .paged_objects()
            .any(|number| coherence.is_draining(number))
    }

    /// As [`has_gathered_pages`](Self::has_gathered_pages) for a process that `host` cannot run, but waits. Returns
    /// the files of its paged objects.
    pub(crate) fn gather_pages_now(
        &mut self,
        image: &Image,
        host: &Arc<Host>,
    ) -> Result<Vec<Arc<File>>, ImageError> {
        if !self.job.mapped.shared.is_apart(image.pid) {
            return Ok(Vec::new());
        }
        self.has_gathered_pages(image);
        let shared = &self.job.mapped.shared;
        if !shared.coherence.draining().is_empty() {
            // Only this thread could decide about them.
            shared
                .coherence
                .stages()
                .iter()
                .for_each(|stage| shared.coherence.end_stage(stage.host));
        }
        shared.coherence.await_drained();
        let made = shared_memory::make([image].into_iter(), |number| shared.file(host, number));
        Ok(made
            .map_err(ImageError::step("make shared memory", image.pid))?
            .of(image))
    }

    /// Recalls a guest, unless it is moving or stopped: the next look finds it again. Returns whether it did.
    fn gather_guest(&mut self, pid: i32, why: &Reason) -> bool {
        self.can_be_recalled(pid) && self.recall_home(pid, why.clone(), false).is_ok()
    }

    /// Returns when to look at the processes that run apart.
    pub(crate) fn sharers_until(&self) -> Option<Instant> {
        self.apart_look.map(|last| last + INTERVAL)
    }

    /// Looks at the processes that run apart, if that is due.
    pub(crate) fn look_at_sharers(&mut self) {
        let Some(passed) = self
            .apart_look
            .map(|last| last.elapsed())
            .filter(|passed| *passed >= INTERVAL)
        else {
            return;
        };
        let node_of = |pid| {
            Some((
                pid,
                self.tracees.get(&pid)?.thread.as_ref()?.deputy.host.node,
            ))
        };
        let guests: BTreeMap<i32, u32> = self.processes.pids().filter_map(node_of).collect();
        let uses = self.job.mapped.shared.paged_uses();
        let now = Instant::now();
        self.apart_look = (!guests.is_empty()).then_some(now);
        let mut looks: BTreeMap<i32, Look> = BTreeMap::new();
        for used in &uses {
            let nodes: BTreeSet<u32> = used
                .by
                .iter()
                .filter_map(|pid| guests.get(pid).copied())
                .collect();
            let is_forced = used
                .by
                .iter()
                .filter_map(|pid| self.processes.get(*pid))
                .any(|p| p.sharing.is_forced);
            for pid in &used.by {
                let look = looks.entry(*pid).or_default();
                look.nodes = look.nodes.max(nodes.len());
                look.lost += used.contention.div_duration_f64(passed) / nodes.len().max(1) as f64;
                look.is_forced |= is_forced;
            }
        }
        let may_share = |pid: &i32| {
            looks.contains_key(pid)
                || self
                    .deputy_thread(*pid)
                    .is_some_and(|leader| leader.deputy.sharing_parent.is_some())
        };
        let is_spread = guests
            .iter()
            .any(|(pid, node)| *node != HOME_NODE && may_share(pid));
        let is_near_host_idle = !is_spread && !self.is_moving();
        if looks.keys().any(|pid| self.has_image(*pid)) {
            // They wait for a process that has not arrived.
            looks.values_mut().for_each(|look| look.lost = 0.0);
        }
        for pid in self.processes.pids().collect::<Vec<_>>() {
            let Some(process) = self.processes.get_mut(pid) else {
                continue;
            };
            if process.sharing.is_too_slow(looks.get(&pid).copied(), now) {
                self.gather_guest(pid, &Reason::Thrashes);
            } else if is_near_host_idle && guests.get(&pid) == Some(&HOME_NODE) {
                self.gather_guest(pid, &Reason::SharesNoMore);
            }
            self.follow_memory(pid, &uses);
        }
    }

    /// Recalls process `pid` if one of its paged objects is closed, and ends it if one is lost.
    fn follow_memory(&mut self, pid: i32, uses: &[Use]) {
        let own = || uses.iter().filter(|used| used.by.contains(&pid));
        if let Some((path, loss)) = own().find_map(|used| Some((&used.path, used.loss.as_ref()?))) {
            return self.end_sharer(
                pid,
                &format!("its shared memory ({path}) is incomplete: {loss}"),
            );
        }
        let closed = own().find_map(|used| used.closed.as_ref());
        let is_recalled = closed.is_some_and(|why| self.gather_guest(pid, why));
        let Some(process) = self.processes.get_mut(pid) else {
            return;
        };
        let refusals = &mut process.sharing.refusals;
        *refusals = closed.map_or(0, |_| refusals.saturating_add(is_recalled.into()));
        if is_recalled && *refusals == REFUSALS_TOLD {
            let text = format!(
                "process {pid} cannot follow its shared memory home yet, and waits when it uses that (next time run it with --together)"
            );
            self.message(pid, &text);
        }
    }

    fn end_sharer(&self, pid: i32, why: &str) {
        self.message(pid, &format!("process {pid} has ended: {why}"));
        ptrace::kill_if_alive(pid);
    }
}
