//! Processes that run apart come together again, at home: when one of them has to, when they wait too long for
//! each other's pages, and when all of them are on the home node anyway.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use node::api::job::HOME_NODE;
use reasons::Reason;

use super::trial::{Sample, Trial};
use crate::inbox::Seen;
use crate::migration::to_host::templates::Templates;
use crate::shared_files::SharedFiles;
use crate::shared_files::paged::Use;
use crate::tracer::{Core, Event, Feature, Gone};
use crate::user_message;

/// Time from one sample of the processes that run apart to the next.
const INTERVAL: Duration = Duration::from_millis(200);
/// Recalls after which the user is told of a guest that cannot follow its shared memory home. It continues until
/// it touches that memory, and is recalled again at each sample.
const REFUSALS_TOLD: u32 = 100;
/// Time for which guests stay on the near host after the last one has left the others. When a pool has ended, its parent as a rule
/// ends too, or begins the next one.
const LINGER: Duration = Duration::from_secs(1);
/// Memory for whose sake guests stay on the near host, although their calls are slower there.
const SAVED_BYTES_MIN: u64 = 64 << 20;

/// Watches the processes that run apart.
pub(crate) struct Trials {
    shared: Arc<SharedFiles>,
    templates: Arc<Templates>,
    by_pid: HashMap<i32, Trial>,
    /// How many times in a row each process was recalled to its shared memory.
    refusals: HashMap<i32, u32>,
    /// When they were last sampled; `None`: there are none.
    sampled: Option<Instant>,
    /// Since when nothing has needed the near host.
    idle_since: Option<Instant>,
}

impl Trials {
    pub(crate) fn new(shared: &Arc<SharedFiles>, templates: &Arc<Templates>) -> Trials {
        Trials {
            shared: Arc::clone(shared),
            templates: Arc::clone(templates),
            by_pid: HashMap::new(),
            refusals: HashMap::new(),
            sampled: None,
            idle_since: None,
        }
    }

    /// Adds how processes share memory with those on other nodes.
    pub(crate) fn describe(&self, all: &mut [Seen]) {
        for process in all {
            if let Some(trial) = self.by_pid.get(&process.pid) {
                process.sharing = trial.in_words();
                process.is_tied = trial.time_together(Instant::now()).is_some();
            }
        }
    }

    /// Samples the processes that run apart, when that much time has `passed` since the last sample.
    fn sample(&mut self, core: &mut Core, passed: Duration) {
        let node_of = |pid| Some((pid, core.deputy(pid)?.host.node));
        let guests: BTreeMap<i32, u32> = core.pids().filter_map(node_of).collect();
        let (uses, now) = (self.shared.paged_uses(), Instant::now());
        self.sampled = (!guests.is_empty()).then_some(now);
        let mut samples: BTreeMap<i32, Sample> = BTreeMap::new();
        for used in &uses {
            let nodes = BTreeSet::from_iter(used.by.iter().filter_map(|pid| guests.get(pid))).len();
            let is_forced = used.by.iter().any(|pid| core.is_forced_apart(*pid));
            for pid in &used.by {
                let sample = samples.entry(*pid).or_default();
                sample.nodes = sample.nodes.max(nodes);
                sample.lost += used.contention.div_duration_f64(passed) / nodes.max(1) as f64;
                sample.is_forced |= is_forced;
            }
        }
        let may_share = |pid: &i32| {
            samples.contains_key(pid)
                || core
                    .deputy(*pid)
                    .is_some_and(|deputy| deputy.sharing_parent().is_some())
        };
        let is_spread = guests
            .iter()
            .any(|(pid, node)| *node != HOME_NODE && may_share(pid));
        let is_needed = is_spread || self.bytes_saved_by_near_host(core) >= SAVED_BYTES_MIN;
        let is_idle = !is_needed && !guests.is_empty();
        self.idle_since = is_idle.then(|| self.idle_since.unwrap_or(now));
        let is_near_host_idle =
            !core.is_any_moving() && self.idle_since.is_some_and(|since| now - since >= LINGER);
        if samples.keys().any(|pid| core.has_image(*pid)) {
            // They wait for a process that has not arrived.
            samples.values_mut().for_each(|sample| sample.lost = 0.0);
        }
        for pid in Vec::from_iter(core.pids()) {
            let trial = self.by_pid.entry(pid).or_default();
            trial.record(samples.get(&pid).copied(), now);
            if let Some(left) = trial.time_together(now) {
                core.tie(pid, now + left);
            }
            if trial.has_failed() {
                gather(core, pid, &Reason::Thrashes);
            } else if is_near_host_idle && guests.get(&pid) == Some(&HOME_NODE) {
                // One whose clock is ahead would pause at home.
                if core.deputy(pid).is_some_and(|of| of.clock.check().is_ok()) {
                    gather(core, pid, &Reason::SharesNoMore);
                }
            }
            self.follow_memory(core, pid, &uses);
        }
    }

    /// Returns how much more memory the guests of the near host would take at home, where each gets a copy of its template.
    fn bytes_saved_by_near_host(&self, core: &Core) -> u64 {
        let near = core
            .pids()
            .filter_map(|pid| core.deputy(pid))
            .filter(|of| of.host.is_near());
        let templates = near.filter_map(|of| self.templates.current(of.pid, &of.host));
        let mut seen = BTreeSet::new();
        let copies = templates.filter(|template| !seen.insert(template.number));
        copies.map(|template| template.index.bytes()).sum()
    }

    /// Recalls process `pid` if one of its paged objects is closed, and ends it if one is lost.
    fn follow_memory(&mut self, core: &mut Core, pid: i32, uses: &[Use]) {
        let own = || uses.iter().filter(|used| used.by.contains(&pid));
        if let Some((path, loss)) = own().find_map(|used| Some((&used.path, used.loss.as_ref()?))) {
            let text = format!(
                "process {pid} has ended: its shared memory ({path}) is incomplete: {loss}"
            );
            return user_message::kill_because(pid, &text);
        }
        let Some(why) = own().find_map(|used| used.closed.as_ref()) else {
            self.refusals.remove(&pid);
            return;
        };
        if gather(core, pid, why) {
            let refusals = self.refusals.entry(pid).or_default();
            *refusals = refusals.saturating_add(1);
            if *refusals == REFUSALS_TOLD {
                let text = format!(
                    "process {pid} cannot follow its shared memory home yet, and waits when it uses that (next time run it with --together)"
                );
                user_message::write(pid, &text);
            }
        }
    }
}

impl Feature for Trials {
    fn hear(&mut self, _: &mut Core, event: &Event) {
        match event {
            Event::Placed { deputy, .. } if deputy.sharing_parent().is_none() => {}
            Event::Placed { .. } | Event::Split => {
                _ = self.sampled.get_or_insert_with(Instant::now)
            }
            _ => {}
        }
    }

    fn forget(&mut self, gone: Gone) {
        if let Gone::Process { pid, .. } = gone {
            self.by_pid.remove(&pid);
            self.refusals.remove(&pid);
        }
    }

    fn poll(&mut self, core: &mut Core) -> Option<Instant> {
        let passed = self.sampled?.elapsed();
        if passed >= INTERVAL {
            self.sample(core, passed);
        }
        Some(self.sampled? + INTERVAL)
    }
}

/// Recalls a guest, unless it is moving or stopped: the next sample finds it again. Returns whether it did.
fn gather(core: &mut Core, pid: i32, why: &Reason) -> bool {
    let can = core.can_be_recalled(pid);
    if can {
        core.recall_home(pid, why.clone(), false);
    }
    can
}
