//! Which CPUs a guest sees, and on which it runs: `docs/design/cpus.md`.
//!
//! A guest sees home's CPUs. The exception is a *wide* process: while it runs on the named host of a job with `--jobs`, it sees that host's.

mod affinity;
pub(crate) mod files;
mod texts;
mod topology;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use node::api::job_setup::{NamedHost, Setup};
use node::resources::cpus;
use protocol::messages::cpus::{CPUS_MAX, CpuNumbers, HostCpus};
use sys::thread::lock;

use crate::hosts::Host;
use crate::process::deputy::Deputy;

/// What the guests of a job are shown.
pub(crate) struct Cpus {
    /// The number above home's possible CPUs; `None`: home has no sysfs.
    possible: Option<u16>,
    /// The CPUs of home that the job may use.
    at_home: Vec<u16>,
    /// Whether the job has asked for all cores of its hosts.
    uses_all: bool,
    named: Option<NamedHost>,
    /// The user's number.
    cores_max: usize,
    state: Mutex<State>,
    /// Whether the copy of the named host's topology could be made.
    has_topology: OnceLock<bool>,
}

#[derive(Default)]
struct State {
    /// The wide processes.
    wide: HashMap<i32, Counted>,
    /// The threads that are pinned to CPUs of the named host. They keep that wherever they run, and their children inherit it.
    pins: HashMap<i32, CpuNumbers>,
}

/// Whether a wide program, or a fork of it, has asked about its CPUs.
#[derive(Clone, Default)]
pub(crate) struct Counted(Arc<AtomicBool>);

impl Counted {
    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Cpus {
    pub(crate) fn new(setup: &Setup) -> Cpus {
        let jobs = setup.jobs.as_ref();
        Cpus {
            possible: end(&cpus::listed("possible")),
            at_home: Vec::from_iter(cpus::affinity(0)),
            uses_all: setup.best,
            named: jobs.and_then(|jobs| jobs.host.clone()),
            cores_max: jobs
                .and_then(|jobs| jobs.number)
                .map_or(usize::MAX, |number| number as usize),
            state: Mutex::default(),
            has_topology: OnceLock::new(),
        }
    }

    /// The number below which hosts are to keep all guests of the job.
    pub(crate) fn bound(&self) -> Option<u16> {
        self.possible.filter(|_| !self.uses_all)
    }

    /// Returns a line for the user if the [bound](Self::bound) leaves CPUs of `host` unused, or cannot be kept there.
    pub(crate) fn remark_on(&self, host: &Host) -> Option<String> {
        let (bound, cpus, name) = (self.bound()?, of(host)?, &host.name);
        let usable = texts::list(&cpus.usable);
        (end(&cpus.online)? > bound).then(|| match end(&cpus.usable) > Some(bound) {
            true => format!(
                "node {name} runs guests on CPUs {usable}, which home lacks: start a program that keeps a table for each CPU \
                 there, with --on {name} --lock"
            ),
            false => format!("uses only CPUs {usable} of node {name}, since home has no higher numbers: -j uses all"),
        })
    }

    /// Makes the new program of process `pid` wide.
    pub(crate) fn widen(&self, pid: i32) -> Counted {
        lock(&self.state).wide.entry(pid).or_default().clone()
    }

    /// Process `pid` has executed another program.
    pub(crate) fn executed(&self, pid: i32) {
        lock(&self.state).wide.remove(&pid);
    }

    /// Thread `tid` of process `pid` has made `child`.
    pub(crate) fn inherit(&self, (pid, tid): (i32, i32), child: i32, is_thread: bool) {
        let State { wide, pins } = &mut *lock(&self.state);
        pins.remove(&child);
        pins.extend(pins.get(&tid).cloned().map(|cpus| (child, cpus)));
        let counted = wide.get(&pid).filter(|_| !is_thread).cloned();
        wide.extend(counted.map(|counted| (child, counted)));
    }

    /// The process or thread with this id has ended.
    pub(crate) fn forget(&self, id: i32) {
        let mut state = lock(&self.state);
        state.wide.remove(&id);
        state.pins.remove(&id);
    }

    /// Whether a guest sees the CPUs of its host.
    pub(crate) fn is_wide(&self, deputy: &Deputy) -> bool {
        self.named
            .as_ref()
            .is_some_and(|named| named.node == deputy.host.node)
            && of(&deputy.host).is_some()
            && lock(&self.state).wide.contains_key(&deputy.pid)
    }

    /// Whether the wide program of process `pid`, or a fork of it, has asked about its CPUs.
    pub(crate) fn has_counted(&self, pid: i32) -> bool {
        lock(&self.state).wide.get(&pid).is_some_and(Counted::get)
    }

    /// Whether thread `tid` is pinned to CPUs of the named host.
    pub(crate) fn is_pinned(&self, tid: i32) -> bool {
        lock(&self.state).pins.contains_key(&tid)
    }

    /// Notes that a guest asks about its CPUs. Returns those of its host if it is wide.
    fn count<'a>(&self, deputy: &'a Deputy) -> Option<&'a HostCpus> {
        self.is_wide(deputy).then_some(())?;
        lock(&self.state)
            .wide
            .get(&deputy.pid)?
            .0
            .store(true, Ordering::Relaxed);
        of(&deputy.host)
    }

    /// Returns the affinity with which a wide program begins on `host`.
    pub(crate) fn allowed_on(&self, host: &Host) -> CpuNumbers {
        let allowed = |cpus: &HostCpus| {
            let most = cpus
                .quota
                .map_or(usize::MAX, usize::from)
                .min(self.cores_max);
            cpus.usable.iter().copied().take(most.max(1)).collect()
        };
        of(host).map(allowed).unwrap_or_default()
    }

    /// Returns the number above the possible CPUs that a guest is shown, unless that is home's. It is never less, since the
    /// guest may migrate home.
    fn more_possible(&self, deputy: &Deputy) -> Option<u16> {
        let cpus = of(&deputy.host)?;
        let shown = if self.is_wide(deputy) {
            &cpus.online
        } else {
            &cpus.usable
        };
        end(shown).filter(|end| Some(*end) > self.possible)
    }
}

/// Returns the CPUs of `host`, unless it has reported nonsense.
fn of(host: &Host) -> Option<&HostCpus> {
    let cpus = &host.abilities()?.cpus;
    (end(&cpus.usable)?.max(end(&cpus.online)?) <= CPUS_MAX).then_some(cpus)
}

/// Returns the number above all these.
fn end(cpus: &CpuNumbers) -> Option<u16> {
    cpus.last()?.checked_add(1)
}
