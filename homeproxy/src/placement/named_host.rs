//! `--jobs` with one named host: programs outside builds and pools start there, and count its cores.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node::api::job::Kept;
use node::api::job_setup::Setup;
use sys::proc_text::stat::{self, Field};

use crate::accounting::narrator::Narrator;
use crate::cpus::Counted;
use crate::cpus::Cpus;
use crate::hosts::Host;
use crate::hosts::Hosts;
use crate::inbox::Destination;
use crate::job::Job;
use crate::parallelism::Nature;
use crate::tracer::{Core, Event, Gone};

/// Starts after which a program that has never counted the cores is left to the slots: scripts run such programs by the hundred.
const TRIES: usize = 8;
/// Most programs that are remembered.
const PROGRAMS_MAX: usize = 1024;
/// The time and the CPU seconds that a program has for counting, before it may be moved for speed.
const COUNTS_WITHIN: (Duration, f64) = (Duration::from_secs(30), 2.0);

pub(super) struct NamedHost {
    setup: Arc<Setup>,
    hosts: Arc<Hosts>,
    cpus: Arc<Cpus>,
    narrator: Arc<Narrator>,
    /// The first runs of each program there.
    tries: HashMap<String, Vec<Counted>>,
    /// The processes whose program has started there, and when.
    started: HashMap<i32, (Counted, Instant)>,
    /// Ids of threads that are gone. That of a leader outlasts an execve.
    gone: Vec<i32>,
}

impl NamedHost {
    pub(super) fn new(job: &Job) -> NamedHost {
        NamedHost {
            setup: Arc::clone(&job.setup),
            hosts: Arc::clone(&job.hosts),
            cpus: Arc::clone(&job.procfs.cpus),
            narrator: Arc::clone(&job.narrator),
            tries: HashMap::new(),
            started: HashMap::new(),
            gone: Vec::new(),
        }
    }

    /// Returns that host and the name of the new program of process `pid`, if that may start there.
    pub(super) fn judge(
        &mut self,
        core: &mut Core,
        pid: i32,
        nature: Nature,
    ) -> Option<(Arc<Host>, String)> {
        let name = match nature {
            Nature::Threaded(name) => name,
            Nature::Spreads => {
                self.recall_wrappers(core, pid);
                return None;
            }
            Nature::Other => return None,
        };
        let host = self.hosts.ready(self.setup.named_host()?.node).ok()?;
        let has_failed =
            |tries: &Vec<Counted>| tries.len() >= TRIES && !tries.iter().any(Counted::get);
        (!self.tries.get(&name).is_some_and(has_failed)).then_some((host, name))
    }

    /// The program of process `pid`, which has this `name`, starts on that `host`.
    pub(super) fn start(&mut self, pid: i32, name: String, host: &Host) {
        if self.tries.len() >= PROGRAMS_MAX {
            self.tries.clear();
        }
        let (tries, counted) = (self.tries.entry(name).or_default(), self.cpus.widen(pid));
        tries.extend((tries.len() < TRIES).then(|| counted.clone()));
        self.started.insert(pid, (counted, Instant::now()));
        let line = || format!("starts on {}, and counts its cores", host.name);
        self.narrator.say_of(pid, line);
    }

    /// Brings home what only waits for the build or pool of process `pid`, such as time(1): it would end with its host.
    fn recall_wrappers(&mut self, core: &mut Core, mut pid: i32) {
        while self.setup.kept == Kept::Free
            && let Some(parent) = stat::field(pid, Field::Parent).filter(|parent| core.has(*parent))
        {
            pid = parent;
            if self
                .started
                .get(&pid)
                .is_some_and(|(counted, _)| !counted.get())
            {
                self.started.remove(&pid);
                // Fails if it is at home already, or cannot move.
                let _ = core.migrate(pid, &Destination::Home);
            }
        }
    }

    /// Whether process `pid`, which has used so many `cpu` seconds, stays there even if another node seems better. A forked
    /// worker relies on that host's cores only if it has threads, or is pinned.
    pub(super) fn keeps(&self, core: &Core, pid: i32, cpu: f64) -> bool {
        let relies = || match self.started.get(&pid) {
            Some((counted, since)) => {
                counted.get() || since.elapsed() < COUNTS_WITHIN.0 && cpu < COUNTS_WITHIN.1
            }
            None => {
                self.cpus.has_counted(pid)
                    && (core.threads(pid).len() > 1 || self.cpus.is_pinned(pid))
            }
        };
        core.deputy(pid)
            .is_some_and(|deputy| self.cpus.is_wide(deputy))
            && relies()
    }

    pub(super) fn hear(&mut self, core: &Core, event: &Event) {
        let cpus = &self.cpus;
        match *event {
            // The lane of a guest does this before the child can make a call.
            Event::Born { pid, parent } if core.deputy(pid).is_none() => {
                cpus.inherit((parent, parent), pid, false)
            }
            Event::Executed { pid, .. } => {
                self.started.remove(&pid);
                cpus.executed(pid);
            }
            _ => {}
        }
    }

    pub(super) fn forget(&mut self, gone: Gone) {
        let (Gone::Thread(id) | Gone::Process { pid: id, .. }) = gone;
        self.gone.push(id);
    }

    pub(super) fn poll(&mut self, core: &Core) {
        for id in self.gone.drain(..).filter(|id| !core.has(*id)) {
            self.started.remove(&id);
            self.cpus.forget(id);
        }
    }
}
