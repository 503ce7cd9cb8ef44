//! A host that is about to end: its guests come home, also those of `--lock`, and then its runtime is ended.
//!
//! A guest that cannot run on home's processor goes to another host of the job. If none takes it, its user is told once.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::messages::control::ToHost;
use reasons::Reason;

use crate::coherence::Coherence;
use crate::hosts::{Host, Hosts};
use crate::inbox::Destination;
use crate::tracer::{Core, Event, Feature, Gone};
use crate::user_message;

/// Bounds of the time between two attempts, which grows: a guest may be unable to move for a moment, or for good.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The hosts that are about to end.
pub(crate) struct Evacuations {
    coherence: Arc<Coherence>,
    hosts: Arc<Hosts>,
    all: Vec<Evacuation>,
}

/// A host that has guests left.
struct Evacuation {
    host: Arc<Host>,
    since: Instant,
    next: Instant,
    /// For each stranded guest, the hosts that are left to try; `None`: its user has been told.
    stranded: HashMap<i32, Option<Vec<Arc<Host>>>>,
    /// The guests that have been sent to the near host, because of their clocks.
    sent_near: HashSet<i32>,
}

impl Evacuation {
    /// Makes the next attempt to move guest `pid` away.
    fn advance(&mut self, core: &mut Core, hosts: &Hosts, pid: i32) {
        if let Some(why) = core.why_stranded(pid) {
            let needs_registers = matches!(why, Reason::LacksRegisters(_));
            let may_fit = |host: &Arc<Host>| !needs_registers || host.has_further_registers();
            let others = || Some(hosts.others_ready().into_iter().filter(may_fit).collect());
            let untried = self.stranded.entry(pid).or_insert_with(others);
            if let Some(other) = untried.as_mut().and_then(Vec::pop) {
                // After a refusal the next one is tried.
                return drop(core.migrate(pid, &Destination::Host(other)));
            }
            if untried.take().is_some() {
                let text = format!(
                    "node {} sends its guests away, but process {pid} will end with it: {why}. To keep its work, move it to a node \
                     with such a processor (migrate {pid} NODE), or save it (migrate {} checkpoint FILE)",
                    self.host.name,
                    core.command()
                );
                _ = user_message::write(core.command(), &text) || user_message::write(pid, &text);
            }
            // Registers may become empty, but at home it would get SIGILL.
            if !needs_registers {
                return;
            }
        }
        // If that is refused, a pause at home is better than the end.
        if let Some(near) = core.home_for_clock(pid)
            && !self.sent_near.contains(&pid)
            && core.migrate(pid, &near).is_ok()
        {
            self.sent_near.insert(pid);
            return;
        }
        // It binds, so that all its memory comes at once.
        core.recall_home(pid, Reason::NodeClosing(self.host.name.clone()), true);
    }
}

impl Evacuations {
    pub(crate) fn new(coherence: &Arc<Coherence>, hosts: &Arc<Hosts>) -> Evacuations {
        Evacuations {
            coherence: Arc::clone(coherence),
            hosts: Arc::clone(hosts),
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
                stranded: HashMap::new(),
                sent_near: HashSet::new(),
            });
        }
    }

    fn forget(&mut self, gone: Gone) {
        if let Gone::Process { pid, .. } = gone {
            self.all
                .iter_mut()
                .for_each(|of| _ = of.stranded.remove(&pid));
        }
    }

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
                    evacuation.advance(core, &self.hosts, pid);
                }
            }
            evacuation.next =
                now + ((now - evacuation.since) / 16).clamp(INTERVAL_MIN, INTERVAL_MAX);
            self.all.push(evacuation);
        }
        self.all.iter().map(|of| of.next).min()
    }
}
