//! A host that is about to end: its guests come home, also those of `--lock`, and then its runtime is ended.

pub(crate) mod state;

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::messages::control::ToHost;
use reasons::Reason;

use crate::hosts::Host;
use crate::recovery::evacuation::state::Evacuation;
use crate::tracer::Tracer;

/// Bounds of the time between two attempts, which grows: a guest may be unable to move for a moment, or for good.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_millis(500);

impl Tracer {
    /// Begins to take all guests from `host`.
    pub(crate) fn evacuate(&mut self, host: &Arc<Host>) {
        if host.close() {
            let (host, now) = (Arc::clone(host), Instant::now());
            self.evacuations.push(Evacuation {
                host,
                since: now,
                next: now,
            });
        }
    }

    /// When the next attempt is due.
    pub(crate) fn evacuations_until(&self) -> Option<Instant> {
        self.evacuations.iter().map(|of| of.next).min()
    }

    /// Makes the attempts that are due.
    pub(crate) fn continue_evacuations(&mut self) {
        let now = Instant::now();
        let due = Vec::from_iter(self.evacuations.extract_if(.., |of| of.next <= now));
        for mut evacuation in due.into_iter().filter(|of| !of.host.is_lost()) {
            let host = &evacuation.host;
            let guests = Vec::from_iter(self.processes.pids().filter(|pid| self.is_at(*pid, host)));
            // Pages of a process that has left before may still be coming.
            let is_quiet =
                !self.is_moving() && self.job.mapped.shared.coherence.draining().is_empty();
            if guests.is_empty() && is_quiet {
                host.tell(&ToHost::Shutdown);
                continue;
            }
            for pid in guests {
                if self.can_be_recalled(pid) {
                    // It binds, so that all its memory comes at once. ESRCH: it has ended.
                    let _ = self.recall_home(pid, Reason::NodeClosing(host.name.clone()), true);
                }
            }
            evacuation.next =
                now + ((now - evacuation.since) / 16).clamp(INTERVAL_MIN, INTERVAL_MAX);
            self.evacuations.push(evacuation);
        }
    }
}
