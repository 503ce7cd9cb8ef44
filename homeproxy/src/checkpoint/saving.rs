//! Checkpoints: a process and its descendants, or all processes of the job if it is the command.
//!
//! 1. Migrations end, and guests that cannot be saved on their hosts migrate home. No process leaves home.
//! 2. All are stopped, guests [where they are](super::saved_guests). They fork, execute programs and end until the last one is.
//! 3. They are written, and resume or are killed.

pub(crate) mod state;

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use node::api::job::MOVE_TIMEOUT;
use reasons::Reason;
use sys::ptrace;

use crate::checkpoint::descriptors::check_kinds;
use crate::checkpoint::saving::state::Saving;
use crate::checkpoint::spool::Spool;
use crate::checkpoint::take::{Members, Stopped, take};
use crate::migration::to_host::twin;
use crate::process::inbox::{Destination, Movers, Taken};
use crate::process::phases::Goal;
use crate::process::table::Process;
use crate::tracer::Tracer;
use crate::tracer::detach::parent_of;

/// Longest wait for processes that cannot come home or be stopped yet, while none is in transit.
const GATHER_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest time that processes are stopped while others are not.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which they are checked.
const INTERVAL: Duration = Duration::from_millis(10);

impl Tracer {
    /// Begins a checkpoint of process `first`, into `file`.
    pub(crate) fn save(
        &mut self,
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
            known: self.processes.pids().collect(),
            come_home: HashSet::new(),
            hosts: HashMap::new(),
            outcomes,
            recalled,
            refusal: None,
        };
        // Before any process is recalled: if it is refused they stay where they are. Until its execve the
        // command has the descriptors of mosexec.
        let mut members = self.members(first).into_iter().filter(|_| self.has_placed);
        let refusal =
            |pid| Some(saving.about(pid, &format!("{:#}", check_kinds(pid, &self.origin).err()?)));
        match members.find_map(refusal) {
            Some(why) => self.finish_saving(saving, Err(why)),
            None => self.saving = Some(saving),
        }
    }

    /// Returns the processes of a checkpoint of process `first`.
    fn members(&self, first: i32) -> Vec<i32> {
        let descends =
            |pid: &i32| first == self.command || self.lineage(*pid).any(|pid| pid == first);
        self.processes.pids().filter(descends).collect()
    }

    /// Returns process `pid` and its ancestors in the job.
    fn lineage(&self, pid: i32) -> impl Iterator<Item = i32> {
        let parent =
            |pid: &i32| Some(parent_of(*pid)).filter(|pid| self.processes.get(*pid).is_some());
        std::iter::successors(Some(pid), parent)
    }

    /// Returns when the checkpoint is to be continued at the latest.
    pub(crate) fn saving_until(&self) -> Option<Instant> {
        self.saving.as_ref().map(|_| Instant::now() + INTERVAL)
    }

    /// Returns whether the threads of process `pid` are being stopped for a checkpoint.
    pub(crate) fn is_held_for_checkpoint(&self, pid: i32) -> bool {
        let stopping = self.processes.stopping(pid);
        stopping.is_some_and(|stopping| matches!(stopping.goal, Goal::Save))
    }

    /// Returns the spool of the checkpoint that is waiting for process `pid` to stop, if there is one.
    pub(crate) fn spool_for(&self, pid: i32) -> Option<Arc<Spool>> {
        let saving = self.saving.as_ref().filter(|saving| saving.is_stopping)?;
        let is_wanted = self.members(saving.first).contains(&pid) && !self.has_to_come(saving, pid);
        is_wanted.then(|| Arc::clone(&saving.spool))
    }

    /// Takes the next step of the checkpoint, if there is one.
    pub(crate) fn continue_saving(&mut self) {
        let is_due = |saving: &mut Saving| saving.is_stopping || saving.next <= Instant::now();
        let Some(mut saving) = self.saving.take_if(is_due) else {
            return;
        };
        match self.bring_to_rest(&mut saving) {
            Ok(None) => self.saving = Some(saving),
            Ok(Some(members)) => {
                let taken = take(&self.job, &self.origin, &members, &saving.spool);
                self.finish_saving(saving, taken.map_err(|error| format!("{error:#}")));
            }
            Err(why) => self.finish_saving(saving, Err(why)),
        }
    }

    /// Recalls or stops the processes of a checkpoint. Returns them when all are stopped.
    fn bring_to_rest(&mut self, saving: &mut Saving) -> Result<Option<Members>, String> {
        let first = saving.first;
        if self.processes.get(first).is_none() {
            return Err("there is no such process in the job".to_owned());
        }
        let pids = self.members(first);
        if let Some(stopped) = self
            .tracees
            .values()
            .find(|of| of.stopped && pids.contains(&of.pid))
        {
            return Err(saving.about(stopped.pid, "it is stopped"));
        }
        let is_due = saving.next <= Instant::now();
        if is_due {
            saving.next = Instant::now() + INTERVAL;
            self.recall_guests(saving, &pids);
        }
        if !saving.is_stopping {
            let waits_for = |pid: &i32| Some((*pid, self.obstacle_to_begin(saving, *pid)?));
            if let Some((pid, why)) = pids.iter().find_map(waits_for) {
                return self.wait_for(saving, &pids, saving.about(pid, why), GATHER_TIMEOUT);
            }
            (saving.is_stopping, saving.since) = (true, Instant::now());
            self.recall_guests(saving, &pids);
        }
        for pid in &pids {
            let is_at_rest = self
                .processes
                .get(*pid)
                .is_some_and(|of| !of.is_busy() && !of.is_away());
            if is_at_rest && self.obstacle_to_stop(*pid).is_none() {
                self.stop_all(*pid, Goal::Save);
            }
        }
        let counts = |pid: &&i32| self.is_guest_held(**pid) || self.is_held_for_checkpoint(**pid);
        let count = pids.iter().filter(counts).count();
        if count > saving.most_held {
            (saving.most_held, saving.since) = (count, Instant::now());
        }
        let is_held = |pid: i32| {
            self.is_guest_held(pid) && self.has_caught_up(pid)
                || self.is_held_for_checkpoint(pid) && self.is_stopped(pid)
        };
        if let Some(pid) = pids.iter().copied().find(|pid| !is_held(*pid)) {
            let why = self.obstacle_to_stop(pid);
            let why = saving.about(pid, why.unwrap_or(Reason::DoesNotStop));
            return self.wait_for(saving, &pids, why, STOP_TIMEOUT);
        }
        // An orphan whose birth has not been reported is adopted soon.
        if !self.early.is_empty() && saving.since.elapsed() <= STOP_TIMEOUT {
            return Ok(None);
        }
        let shares = |pid: &i32| self.shares_tables(*pid);
        if let Some(pid) = pids.iter().copied().filter(shares).nth(1) {
            let why = "it shares its descriptors or working directory with another process";
            return Err(saving.about(pid, why));
        }
        let stopped = |pid: i32| match self.processes.stopping(pid) {
            Some(stopping) => {
                let threads = stopping.threads(pid, &self.processes.threads_of(pid));
                Ok((pid, Stopped::AtHome(threads)))
            }
            None => match self.held_guest(pid, &saving.spool) {
                Ok(guest) => Ok((pid, Stopped::Guest(Box::new(guest)))),
                Err(why) => Err(saving.about(pid, &why)),
            },
        };
        let others = self.processes.pids().filter(|pid| !pids.contains(pid));
        Ok(Some(Members {
            first,
            stopped: pids
                .iter()
                .copied()
                .map(stopped)
                .collect::<Result<_, _>>()?,
            others: others.collect(),
        }))
    }

    /// Gives up for the reason `why`, or that of a host, if the present step has taken longer than `timeout`. Memory
    /// in transit may take longer.
    fn wait_for(
        &self,
        saving: &Saving,
        pids: &[i32],
        why: String,
        timeout: Duration,
    ) -> Result<Option<Members>, String> {
        let is_in_transit = |pid: &i32| {
            self.processes.get(*pid).is_some_and(Process::is_busy)
                && !self.is_held_for_checkpoint(*pid)
                && !self.is_guest_held(*pid)
        };
        let timeout = match pids.iter().any(is_in_transit) {
            true => MOVE_TIMEOUT,
            false => timeout,
        };
        if saving.since.elapsed() <= timeout {
            return Ok(None);
        }
        let stays = |(pid, _): &&(i32, String)| self.is_deputy(*pid) && !self.is_guest_held(*pid);
        let refusal = saving.refusal.as_ref().filter(stays);
        Err(refusal.map_or(why, |(pid, why)| saving.about(*pid, why)))
    }

    /// Returns why process `pid` keeps all processes from being stopped now.
    fn obstacle_to_begin(&self, saving: &Saving, pid: i32) -> Option<Reason> {
        let process = self.processes.get(pid)?;
        match () {
            () if process.is_busy() && !process.is_in_snapshot() => Some(Reason::InTransit),
            () if !process.is_away() => self.obstacle_to_stop(pid),
            () => self.has_to_come(saving, pid).then_some(Reason::InTransit),
        }
    }

    /// Returns whether guest `pid` has to be captured at home.
    fn has_to_come(&self, saving: &Saving, pid: i32) -> bool {
        saving.come_home.contains(&pid) || self.job.mapped.shared.is_paged_for(pid)
    }

    /// Returns why process `pid`, which runs at home, is not to be stopped now.
    fn obstacle_to_stop(&self, pid: i32) -> Option<Reason> {
        match () {
            () if !self.has_placed => Some(Reason::NotStarted),
            () if self.is_detaching(pid) => Some(Reason::BeginsToTrace),
            () if self.reruns.has(pid) => Some(Reason::Repeats),
            () if sys::process::has_lost_leader(pid) => Some(Reason::LostLeader),
            // After vfork(2) the parent does not stop until the child has executed a program.
            () if self
                .lineage(pid)
                .nth(1)
                .is_some_and(|parent| twin(pid, &[parent]).is_some()) =>
            {
                Some(Reason::MemoryOfParent)
            }
            () => None,
        }
    }

    /// Recalls those guests among `pids` that have to come home. Has the others stopped, if that is due.
    fn recall_guests(&mut self, saving: &mut Saving, pids: &[i32]) {
        while let Ok((pid, outcome)) = saving.outcomes.try_recv() {
            if let Err(why) = outcome {
                saving.refusal = Some((pid, format!("it has to migrate home for that: {why}")));
            }
        }
        for pid in pids.iter().copied() {
            let Some(deputy) = self.job.deputies.deputy(pid) else {
                continue;
            };
            // It may come home with another guest.
            saving.hosts.insert(pid, Arc::clone(&deputy.host));
            if self.processes.get(pid).is_none_or(Process::is_busy) {
                continue;
            }
            if self.has_to_come(saving, pid) {
                self.move_asked(Movers::with(pid), &Destination::Home, &saving.recalled);
            } else if saving.is_stopping && self.can_be_recalled(pid) {
                // ESRCH: it has ended.
                let _ = self.recall_for_checkpoint(pid, &saving.spool);
            }
        }
    }

    /// Notes why the host of guest `pid` has not stopped it for the checkpoint.
    pub(crate) fn note_refusal(&mut self, pid: i32, why: &Reason) {
        if let Some(saving) = self.saving.as_mut().filter(|_| *why != Reason::Snapshot) {
            saving.refusal = Some((pid, why.to_string()));
        }
    }

    /// Answers, and resumes or kills the processes of a checkpoint.
    fn finish_saving(&mut self, saving: Saving, outputs: Result<Vec<File>, String>) {
        saving.spool.close();
        // A process that was born at home meanwhile belongs where its parent was.
        let with_host = |pid: i32| {
            let is_placed =
                |pid: &i32| saving.hosts.contains_key(pid) || saving.known.contains(pid);
            let elder = self.lineage(pid).find(is_placed)?;
            let host = saving.hosts.get(&elder).filter(|host| !host.is_near())?;
            Some((pid, Arc::clone(host)))
        };
        let at_home = self
            .processes
            .iter()
            .filter(|(_, process)| !process.is_away());
        let guests = at_home.filter_map(|(pid, _)| with_host(pid)).collect();
        // Fails if the caller is gone.
        let _ = saving.done.send(Taken { outputs, guests });
        if saving.kill.is_some_and(|kill| kill.recv().is_ok()) {
            for pid in self.members(saving.first) {
                ptrace::kill_if_alive(pid);
            }
            return;
        }
        self.release_guests();
        for pid in self.processes.pids().collect::<Vec<_>>() {
            if self.is_held_for_checkpoint(pid) {
                self.cancel_stop(pid, &Reason::BeingSaved);
            }
        }
    }
}
