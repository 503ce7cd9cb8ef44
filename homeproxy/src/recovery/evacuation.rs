//! A host that is about to end: its guests come home, also those of `--lock`, and then its runtime is ended.

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::messages::control::ToHost;
use reasons::Reason;

use crate::coherence::Coherence;
use crate::hosts::Host;
use crate::tracer::{Core, Event, Feature, Gone};

/// Bounds of the time between two attempts, which grows: a guest may be unable to move for a moment, or for good.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The hosts that are about to end.
pub(crate) struct Evacuations {
    coherence: Arc<Coherence>,
    all: Vec<Evacuation>,
}

/// A host that has guests left.
struct Evacuation {
    host: Arc<Host>,
    since: Instant,
    next: Instant,
}

impl Evacuations {
    pub(crate) fn new(coherence: &Arc<Coherence>) -> Evacuations {
        Evacuations {
            coherence: Arc::clone(coherence),
            all: Vec::new(),
        }
    }
}

impl Feature for Evacuations {
    fn hear(&mut self, _: &mut Core, event: &Event) {
        if let Event::HostClosing { host } = event {
            let (host, now) = (Arc::clone(host), Instant::now());
            self.all.push(Evacuation {
                host,
                since: now,
                next: now,
            });
        }
    }

    fn forget(&mut self, _: Gone) {}

    fn poll(&mut self, core: &mut Core) -> Option<Instant> {
        let now = Instant::now();
        self.all.retain(|of| !of.host.is_lost());
        for mut evacuation in Vec::from_iter(self.all.extract_if(.., |of| of.next <= now)) {
            let (host, guests) = (&evacuation.host, core.guests_of(&evacuation.host));
            // Pages of a process that has left before may still be coming.
            if guests.is_empty() && !core.is_any_moving() && self.coherence.draining().is_empty() {
                host.tell(&ToHost::Shutdown);
                continue;
            }
            for pid in guests {
                if core.can_be_recalled(pid) {
                    // It binds, so that all its memory comes at once.
                    core.recall_home(pid, Reason::NodeClosing(host.name.clone()), true);
                }
            }
            evacuation.next =
                now + ((now - evacuation.since) / 16).clamp(INTERVAL_MIN, INTERVAL_MAX);
            self.all.push(evacuation);
        }
        self.all.iter().map(|of| of.next).min()
    }
}
