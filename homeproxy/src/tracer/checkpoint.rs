//! Checkpoints: a process and its descendants, or all processes of the job if it is the command.
//!
//! 1. Those on hosts migrate home. The others run meanwhile, but none leaves.
//! 2. All are stopped. They fork, execute programs and end until the last one is.
//! 3. They are written, and resume.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use image::{ImageError, capture};
use node::api::job::MOVE_TIMEOUT;

use super::detach::parent_of;
use super::migrate_out::twin;
use super::phases::Goal;
use super::process::Process;
use super::{Tracer, thread_reaper};
use crate::checkpoint::descriptors::check_kinds;
use crate::checkpoint::take::{Members, take};
use crate::hosts::Host;
use crate::inbox::{Destination, Done, Movers, Taken};

/// Reason why a process stays at home.
pub(super) const BEING_SAVED: &str = "a checkpoint is being taken";
/// Longest wait for processes that cannot come home or be stopped yet, while none is in transit.
const GATHER_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest time that processes are stopped while others are not.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which they are checked.
const INTERVAL: Duration = Duration::from_millis(10);

/// A checkpoint that has been asked for.
pub(super) struct Saving {
    /// The process that was named.
    first: i32,
    file: File,
    done: Sender<Taken>,
    /// Beginning of the present step.
    since: Instant,
    /// Whether all processes are at home, and are being stopped.
    is_stopping: bool,
    /// Time of the next check whether they are at home.
    next: Instant,
    /// The processes that the job had at the beginning.
    known: HashSet<i32>,
    /// Hosts of the processes that have been recalled.
    hosts: HashMap<i32, Arc<Host>>,
    /// Outcomes of those recalls.
    outcomes: Receiver<(i32, Result<(), String>)>,
    /// Their sender.
    recalled: Done,
    /// The last reason why a process has stayed on its host.
    refusal: Option<String>,
}

impl Saving {
    /// Says of process `pid` what is wrong with it.
    fn about(&self, pid: i32, why: &str) -> String {
        match pid == self.first {
            true => why.to_owned(),
            false => format!("process {pid}: {why}"),
        }
    }
}

impl Tracer {
    /// Begins a checkpoint of process `first`, into `file`.
    pub(super) fn save(&mut self, first: i32, file: File, done: Sender<Taken>) {
        let (recalled, outcomes) = mpsc::channel();
        let saving = Saving {
            first,
            file,
            done,
            since: Instant::now(),
            is_stopping: false,
            next: Instant::now(),
            known: self.processes.pids().collect(),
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
    pub(super) fn saving_until(&self) -> Option<Instant> {
        self.saving.as_ref().map(|_| Instant::now() + INTERVAL)
    }

    /// Returns whether the threads of process `pid` are being stopped for a checkpoint.
    pub(super) fn is_held_for_checkpoint(&self, pid: i32) -> bool {
        let stopping = self.processes.stopping(pid);
        stopping.is_some_and(|stopping| matches!(stopping.goal, Goal::Save))
    }

    /// Takes the next step of the checkpoint, if there is one.
    pub(super) fn continue_saving(&mut self) {
        let is_due = |saving: &mut Saving| saving.is_stopping || saving.next <= Instant::now();
        let Some(mut saving) = self.saving.take_if(is_due) else {
            return;
        };
        match self.bring_to_rest(&mut saving) {
            Ok(None) => self.saving = Some(saving),
            Ok(Some(members)) => {
                let pids = Vec::from_iter(members.threads.keys().copied());
                let write = || take(&self.job, &self.origin, &members, &saving.file);
                let (taken, mut ends) = thread_reaper::during(&pids, write);
                if let Err(error) = &taken
                    && let Some(ImageError::Ended { pid, change }) = error.downcast_ref()
                {
                    ends.push((*pid, *change));
                }
                self.finish_saving(saving, taken.map_err(|error| format!("{error:#}")));
                for (tid, change) in ends {
                    self.handle(tid, change);
                }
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
        if !saving.is_stopping {
            if !self.gather_at_home(saving, &pids)? {
                saving.next = Instant::now() + INTERVAL;
                return Ok(None);
            }
            (saving.is_stopping, saving.since) = (true, Instant::now());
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
        let is_held = |pid: &i32| self.is_held_for_checkpoint(*pid) && self.is_stopped(*pid);
        match pids.iter().find(|pid| !is_held(pid)) {
            Some(pid) if saving.since.elapsed() > STOP_TIMEOUT => {
                let why = self.obstacle_to_stop(*pid);
                return Err(saving.about(*pid, why.unwrap_or("one of its threads does not stop")));
            }
            Some(_) => return Ok(None),
            None => {}
        }
        let threads = |pid: &i32| {
            let stopping = self.processes.stopping(*pid)?;
            Some((
                *pid,
                stopping.threads(*pid, &self.processes.threads_of(*pid)),
            ))
        };
        // An orphan whose birth has not been reported is adopted soon.
        Ok(
            (self.early.is_empty() || saving.since.elapsed() > STOP_TIMEOUT).then(|| Members {
                first,
                threads: pids.iter().filter_map(threads).collect(),
                others: self
                    .processes
                    .pids()
                    .filter(|pid| !pids.contains(pid))
                    .collect(),
            }),
        )
    }

    /// Returns why process `pid`, which runs at home, is not to be stopped now.
    fn obstacle_to_stop(&self, pid: i32) -> Option<&'static str> {
        match () {
            () if !self.has_placed => Some("it has not started"),
            () if self.is_detaching(pid) => Some(super::detach::BEGINS_TO_TRACE),
            () if capture::has_lost_leader(pid) => Some("its main thread has ended"),
            // After vfork(2) the parent does not stop until the child has executed a program.
            () if self
                .lineage(pid)
                .nth(1)
                .is_some_and(|parent| twin(pid, &[parent]).is_some()) =>
            {
                Some("it has the memory of its parent")
            }
            () => None,
        }
    }

    /// Recalls the guests among `pids`. Returns whether all are at home, and can be stopped.
    fn gather_at_home(&mut self, saving: &mut Saving, pids: &[i32]) -> Result<bool, String> {
        while let Ok((pid, outcome)) = saving.outcomes.try_recv() {
            if let Err(why) = outcome {
                saving.refusal =
                    Some(saving.about(pid, &format!("it has to come home for that: {why}")));
            }
        }
        let is_busy =
            |tracer: &Tracer, pid: &i32| tracer.processes.get(*pid).is_some_and(Process::is_busy);
        let is_in_transit = pids.iter().any(|pid| is_busy(self, pid));
        let mut waits_for = is_in_transit.then(|| "it is in transit".to_owned());
        for pid in pids {
            let leader = self
                .tracees
                .get(pid)
                .and_then(|leader| leader.thread.as_ref());
            let Some(host) = leader.map(|leader| Arc::clone(&leader.deputy.host)) else {
                waits_for =
                    waits_for.or_else(|| Some(saving.about(*pid, self.obstacle_to_stop(*pid)?)));
                continue;
            };
            saving.hosts.insert(*pid, host);
            if !is_busy(self, pid) {
                self.move_asked(Movers::with(*pid), &Destination::Home, &saving.recalled);
            }
            waits_for = saving
                .refusal
                .clone()
                .or_else(|| Some("it is in transit".to_owned()));
        }
        let timeout = if is_in_transit {
            MOVE_TIMEOUT
        } else {
            GATHER_TIMEOUT
        };
        match waits_for {
            Some(why) if saving.since.elapsed() > timeout => Err(why),
            waits_for => Ok(waits_for.is_none()),
        }
    }

    /// Resumes the processes of a checkpoint, and answers.
    fn finish_saving(&mut self, saving: Saving, outputs: Result<Vec<File>, String>) {
        for pid in self.processes.pids().collect::<Vec<_>>() {
            if self.is_held_for_checkpoint(pid) {
                self.cancel_stop(pid, "the checkpoint is over");
            }
        }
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
    }
}
