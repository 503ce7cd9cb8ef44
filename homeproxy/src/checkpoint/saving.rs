//! Checkpoints: a process and its descendants, or all processes of the job if it is the command.
//!
//! 1. Migrations end, and guests that cannot be saved on their hosts migrate home. No process leaves home.
//! 2. All are stopped, guests [where they are](held_guests). They fork, execute programs and end until the last one is.
//! 3. They are written, and resume or are killed.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::fs::File;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use node::api::job::MOVE_TIMEOUT;
use reasons::Reason;
use sys::ptrace;

use super::descriptors::check_kinds;
use super::spool::Spool;
use super::take::{Members, Stopped, take};
use super::{Checkpoints, Sources, held_guests};
use crate::hosts::Host;
use crate::inbox::{Destination, Done, Movers, Returned, Taken};
use crate::process::kin;
use crate::tracer::Core;

/// Longest wait for processes that cannot come home or be stopped yet, while none is in transit.
const GATHER_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest time that processes are stopped while others are not.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which they are checked.
pub(super) const INTERVAL: Duration = Duration::from_millis(10);

/// A checkpoint that has been asked for.
pub(super) struct Saving {
    /// The process that was named.
    first: i32,
    spool: Arc<Spool>,
    done: Sender<Taken>,
    /// See [`Request::Save`](crate::inbox::Request::Save).
    kill: Option<Receiver<()>>,
    /// Beginning of the present step, or its last progress.
    since: Instant,
    /// Most processes so far that were being stopped at home, or held on hosts.
    most_held: usize,
    /// Whether the processes are being stopped.
    is_stopping: bool,
    /// Earliest time at which guests are recalled again.
    next: Instant,
    /// The processes that the job had at the beginning.
    known: HashSet<i32>,
    /// Guests whose images have shown that they have to be captured at home.
    come_home: HashSet<i32>,
    /// Hosts of the processes that have been guests meanwhile.
    hosts: HashMap<i32, Arc<Host>>,
    /// Outcomes of recalls home.
    outcomes: Receiver<(i32, Result<(), Reason>)>,
    /// Their sender.
    recalled: Done,
    /// The last guest that its host has not sent, and why.
    refusal: Option<(i32, String)>,
}

impl Checkpoints {
    /// Begins a checkpoint of process `first`, into `file`.
    pub(crate) fn begin(
        &mut self,
        core: &mut Core,
        first: i32,
        file: File,
        done: Sender<Taken>,
        kill: Option<Receiver<()>>,
    ) {
        let (recalled, outcomes) = mpsc::channel();
        let saving = Saving {
            first,
            spool: Spool::new(file),
            done,
            kill,
            since: Instant::now(),
            most_held: 0,
            is_stopping: false,
            next: Instant::now(),
            known: core.pids().collect(),
            come_home: HashSet::new(),
            hosts: HashMap::new(),
            outcomes,
            recalled,
            refusal: None,
        };
        // Before any process is recalled: if it is refused they stay where they are. Until its execve the
        // command has the descriptors of mosexec.
        let mut members = saving
            .members(core)
            .into_iter()
            .filter(|_| core.has_started());
        let refusal = |pid| Some((pid, check_kinds(pid, &self.sources.origin).err()?));
        if let Some((pid, error)) = members.find_map(refusal) {
            let why = saving.about(pid, format!("{error:#}"));
            return saving.finish(core, Err(why));
        }
        core.keep_all_home(Some(Reason::BeingSaved));
        self.saving = Some(saving);
    }
}

impl Saving {
    pub(super) fn spool(&self) -> &Arc<Spool> {
        &self.spool
    }

    /// Whether guest `pid` is to be held on its host now.
    pub(super) fn waits_for(&self, core: &Core, sources: &Sources, pid: i32) -> bool {
        self.is_stopping && self.members(core).contains(&pid) && !self.has_to_come(sources, pid)
    }

    /// Has the guests of these images captured at home.
    pub(super) fn bring_home(&mut self, all: &[Returned]) {
        self.come_home.extend(all.iter().map(|of| of.pid));
    }

    /// Notes why guest `pid` has not been stopped or sent for the checkpoint.
    pub(super) fn note_refusal(&mut self, pid: i32, why: String) {
        self.refusal = Some((pid, why));
    }

    pub(super) fn forget(&mut self, pid: i32) {
        self.known.remove(&pid);
        self.come_home.remove(&pid);
        self.hosts.remove(&pid);
    }

    /// Takes the next step, if that is due. Returns the checkpoint unless it is over.
    pub(super) fn advance(mut self, core: &mut Core, sources: &Sources) -> Option<Saving> {
        if !self.is_stopping && Instant::now() < self.next {
            return Some(self);
        }
        let outputs = match self.bring_to_rest(core, sources) {
            Ok(None) => return Some(self),
            Ok(Some(members)) => {
                take(sources, &members, &self.spool).map_err(|error| format!("{error:#}"))
            }
            Err(why) => Err(why),
        };
        self.finish(core, outputs);
        None
    }

    /// Says of process `pid` what is wrong with it.
    fn about(&self, pid: i32, why: impl Display) -> String {
        match pid == self.first {
            true => why.to_string(),
            false => format!("process {pid}: {why}"),
        }
    }

    /// Returns the processes of the checkpoint.
    fn members(&self, core: &Core) -> Vec<i32> {
        let descends = |pid: &i32| {
            self.first == core.command() || lineage(core, *pid).any(|pid| pid == self.first)
        };
        core.pids().filter(descends).collect()
    }

    /// Recalls or stops the processes. Returns them when all are stopped.
    fn bring_to_rest(
        &mut self,
        core: &mut Core,
        sources: &Sources,
    ) -> Result<Option<Members>, String> {
        if !core.has(self.first) {
            return Err(Reason::NoSuchProcess.to_string());
        }
        if let Some(pid) = sources.broken {
            return Err(format!(
                "process {pid} has met an instruction that this processor lacks"
            ));
        }
        let pids = self.members(core);
        if let Some(pid) = pids.iter().find(|pid| core.is_stopped(**pid)) {
            return Err(self.about(*pid, Reason::Stopped));
        }
        if self.next <= Instant::now() {
            self.next = Instant::now() + INTERVAL;
            self.recall_guests(core, sources, &pids);
        }
        if !self.is_stopping {
            let waits_for = |pid: &i32| Some((*pid, self.obstacle_to_begin(core, sources, *pid)?));
            if let Some((pid, why)) = pids.iter().find_map(waits_for) {
                return self.wait_for(core, &pids, self.about(pid, why), GATHER_TIMEOUT);
            }
            (self.is_stopping, self.since) = (true, Instant::now());
            self.recall_guests(core, sources, &pids);
        }
        for pid in pids.iter().copied() {
            if !core.is_busy(pid)
                && core.deputy(pid).is_none()
                && obstacle_to_stop(core, pid).is_none()
            {
                core.hold(pid);
            }
        }
        let count = pids.iter().filter(|pid| is_ours(core, **pid)).count();
        if count > self.most_held {
            (self.most_held, self.since) = (count, Instant::now());
        }
        let is_held = |pid: i32| match held_guests::image(core, pid) {
            Some(held) => held_guests::has_caught_up(core, held),
            None => core.held_threads(pid).is_some(),
        };
        if let Some(pid) = pids.iter().copied().find(|pid| !is_held(*pid)) {
            let why = obstacle_to_stop(core, pid).unwrap_or(Reason::DoesNotStop);
            return self.wait_for(core, &pids, self.about(pid, why), STOP_TIMEOUT);
        }
        if core.has_unknown_child() {
            let why = "a process has just been forked, and is not known yet".to_owned();
            return self.wait_for(core, &pids, why, STOP_TIMEOUT);
        }
        if let Some(pid) = pids.iter().filter(|pid| core.shares_tables(**pid)).nth(1) {
            let why = "it shares its descriptors or working directory with another process";
            return Err(self.about(*pid, why));
        }
        let stopped = |pid: i32| match held_guests::image(core, pid) {
            None => Ok((
                pid,
                Stopped::AtHome(core.held_threads(pid).unwrap_or_default()),
            )),
            Some(held) => match held_guests::describe(core, held, &self.spool) {
                Ok(guest) => Ok((pid, Stopped::Guest(Box::new(guest)))),
                Err(why) => Err(self.about(pid, why)),
            },
        };
        Ok(Some(Members {
            first: self.first,
            stopped: pids
                .iter()
                .copied()
                .map(stopped)
                .collect::<Result<_, _>>()?,
            others: core.pids().filter(|pid| !pids.contains(pid)).collect(),
            clock_lead: pids.iter().filter_map(|pid| core.clock_lead(*pid)).max(),
        }))
    }

    /// Gives up for the reason `why`, or that of a host, if the present step has taken longer than `timeout`. Memory
    /// in transit may take longer.
    fn wait_for(
        &self,
        core: &Core,
        pids: &[i32],
        why: String,
        timeout: Duration,
    ) -> Result<Option<Members>, String> {
        let timeout = match pids
            .iter()
            .any(|pid| core.is_busy(*pid) && !is_ours(core, *pid))
        {
            true => MOVE_TIMEOUT,
            false => timeout,
        };
        if self.since.elapsed() <= timeout {
            return Ok(None);
        }
        let stays = |(pid, _): &&(i32, String)| core.deputy(*pid).is_some() && !is_ours(core, *pid);
        let refusal = self.refusal.as_ref().filter(stays);
        Err(refusal.map_or(why, |(pid, why)| self.about(*pid, why)))
    }

    /// Returns why process `pid` keeps all processes from being stopped now.
    fn obstacle_to_begin(&self, core: &Core, sources: &Sources, pid: i32) -> Option<Reason> {
        match core.deputy(pid) {
            _ if core.is_busy(pid) && core.snapshot_began(pid).is_none() => Some(Reason::InTransit),
            None => obstacle_to_stop(core, pid),
            Some(_) => self.has_to_come(sources, pid).then_some(Reason::InTransit),
        }
    }

    /// Returns whether guest `pid` has to be captured at home.
    fn has_to_come(&self, sources: &Sources, pid: i32) -> bool {
        self.come_home.contains(&pid) || sources.shared.is_apart(pid)
    }

    /// Recalls those guests among `pids` that have to come home. Has the others stopped, if that is due.
    fn recall_guests(&mut self, core: &mut Core, sources: &Sources, pids: &[i32]) {
        while let Ok((pid, outcome)) = self.outcomes.try_recv() {
            if let Err(why) = outcome {
                self.note_refusal(pid, format!("it has to migrate home for that: {why}"));
            }
        }
        for pid in pids.iter().copied() {
            let Some(deputy) = core.deputy(pid) else {
                continue;
            };
            // It may come home with another guest.
            self.hosts.insert(pid, Arc::clone(&deputy.host));
            if core.is_busy(pid) {
                continue;
            }
            if self.has_to_come(sources, pid) {
                core.request_move(Movers::with(pid), &Destination::Home, &self.recalled);
            } else if self.is_stopping && core.can_be_recalled(pid) {
                held_guests::recall(core, sources, pid, &self.spool);
            }
        }
    }

    /// Answers, and resumes or kills the processes.
    fn finish(self, core: &mut Core, outputs: Result<Vec<File>, String>) {
        core.keep_all_home(None);
        self.spool.close();
        // A process that was born at home meanwhile belongs where its parent was.
        let with_host = |pid: i32| {
            let is_placed = |pid: &i32| self.hosts.contains_key(pid) || self.known.contains(pid);
            let elder = lineage(core, pid).find(is_placed)?;
            let host = self.hosts.get(&elder).filter(|host| !host.is_near())?;
            Some((pid, Arc::clone(host)))
        };
        let at_home = core.pids().filter(|pid| core.deputy(*pid).is_none());
        let guests = at_home.filter_map(with_host).collect();
        // Fails if the caller is gone.
        let _ = self.done.send(Taken { outputs, guests });
        if self.kill.as_ref().is_some_and(|kill| kill.recv().is_ok()) {
            return self
                .members(core)
                .into_iter()
                .for_each(ptrace::kill_if_alive);
        }
        for pid in Vec::from_iter(core.pids()) {
            match held_guests::image(core, pid) {
                Some(_) => core.release_image(pid),
                None => core.release(pid, &Reason::BeingSaved),
            }
        }
    }
}

/// Returns process `pid` and its ancestors in the job.
fn lineage(core: &Core, pid: i32) -> impl Iterator<Item = i32> {
    let parent = |pid: &i32| Some(kin::parent(*pid)).filter(|pid| core.has(*pid));
    std::iter::successors(Some(pid), parent)
}

/// Whether process `pid` is held for the checkpoint, or is being stopped for it at home.
fn is_ours(core: &Core, pid: i32) -> bool {
    held_guests::image(core, pid).is_some() || core.is_being_held(pid)
}

/// Returns why process `pid`, which runs at home, is not to be stopped now.
fn obstacle_to_stop(core: &Core, pid: i32) -> Option<Reason> {
    if !core.has_started() {
        return Some(Reason::NotStarted);
    }
    // After vfork(2) the parent does not stop until the child has executed a program.
    let borrows = || kin::twin(pid, &[lineage(core, pid).nth(1)?]).map(|_| Reason::MemoryOfParent);
    core.obstacle_to_hold(pid).or_else(borrows)
}
