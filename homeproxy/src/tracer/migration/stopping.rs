//! Stopping all threads of a process at home, for a [`Goal`]. If they resume instead, no call of theirs shows it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use image::interrupted_calls::{self, Unfinished, wait_start};
use reasons::Reason;

use sys::process::has_lost_leader;
use sys::ptrace;

use crate::signals::pending::set;
use crate::tracer::phases::{Goal, Stopping};
use crate::tracer::table::Phase;
use crate::tracer::tracee::PassingStop;
use crate::tracer::{Deadline, HOME_OPTIONS, Step, Tracer};

/// Longest time until all threads of a process are stopped. One that waits for its child of
/// vfork(2) does not stop before the child executes a program.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a leading thread that has not stopped is checked: it may have ended, which is
/// reported only after the end of the others.
const LEADER_INTERVAL: Duration = Duration::from_millis(20);
/// Reason for [`Phase::Stopped`].
pub(super) const ALL_STOPPED: &str = "all of its threads are stopped";

impl Tracer {
    /// Returns why process `pid` is not to be stopped for a capture.
    pub(in crate::tracer) fn obstacle_to_stop(&self, pid: i32) -> Option<Reason> {
        match &self.processes.get(pid)?.watched_for {
            _ if self.is_detaching(pid) => Some(Reason::BeginsToTrace),
            Some(reason) => Some(reason.clone()),
            None => has_lost_leader(pid).then_some(Reason::LostLeader),
        }
    }

    /// Returns whether the threads of process `pid` are being stopped for a feature.
    pub(in crate::tracer) fn is_being_held(&self, pid: i32) -> bool {
        let stopping = self.processes.stopping(pid);
        stopping.is_some_and(|stopping| matches!(stopping.goal, Goal::Hold))
    }

    /// Stops all threads of a process at home, for `goal`.
    pub(in crate::tracer) fn stop_all(&mut self, pid: i32, goal: Goal) {
        if let Some(stopping) = self.processes.stopping_mut(pid) {
            // Whatever it stops for, its tracing options can be changed then.
            if !matches!(goal, Goal::Relax) {
                stopping.goal = goal;
            }
            return;
        }
        let why = match &goal {
            Goal::Precopy(_) => "its memory is to be copied to a host",
            Goal::Leave(..) => "it is to migrate",
            Goal::Relax => "its tracing options change",
            Goal::Hold => "a feature holds it",
        };
        let threads = self.processes.threads_of(pid);
        let wait = |tid: &i32| Some((*tid, wait_start::of_blocked(*tid)?));
        let stopping = Stopping {
            held: HashSet::new(),
            waits: threads.iter().filter_map(wait).collect(),
            unfinished: HashMap::new(),
            since: Instant::now(),
            goal,
            with: Vec::new(),
            is_apart: false,
            check: self.check_stop_at(pid, Instant::now() + LEADER_INTERVAL),
        };
        self.processes.enter(pid, Phase::Stopping(stopping), why);
        for tid in threads {
            self.ask_to_stop(tid);
        }
    }

    /// Returns whether thread `tid` is to stop for a migration, but has to receive a signal first: the call that this interrupts
    /// must return on this node. `mask` replaces its own. One that is held keeps the signal pending instead.
    pub(in crate::tracer) fn lets_signal_first(&mut self, tid: i32, mask: Option<u64>) -> bool {
        let may_run = !self.is_owed_registers(self.process_of(tid));
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return false;
        };
        let stopping = self.processes.stopping(tracee.pid);
        tracee.has_signal_first = may_run
            && stopping.is_some_and(|of| !matches!(of.goal, Goal::Hold))
            && set::has_due_signal(tid, mask);
        tracee.has_signal_first
    }

    /// Handles a stop by interruption. `unfinished`: the rest of the thread's call, if that is
    /// known. Returns whether the thread stays stopped, as all of its process are to.
    pub(in crate::tracer) fn keep_stopped(
        &mut self,
        tid: i32,
        unfinished: Option<Unfinished>,
    ) -> std::io::Result<bool> {
        let Some(pid) = self.tracees.get(&tid).map(|t| t.pid) else {
            return Ok(false);
        };
        if self.processes.stopping(pid).is_none() {
            return Ok(false);
        }
        let mask = interrupted_calls::with_mask(tid, unfinished)?.and_then(|wait| wait.mask);
        let has_signal_first = self.lets_signal_first(tid, mask);
        let Some(stopping) = self.processes.stopping_mut(pid) else {
            return Ok(false);
        };
        let seen = stopping.waits.remove(&tid);
        if has_signal_first {
            return Ok(false);
        }
        let known = self.shortenings.interrupted(tid)?.or(unfinished);
        let unfinished = known.or_else(|| wait_start::of_stopped(tid, seen));
        let unfinished = interrupted_calls::with_mask(tid, unfinished)?;
        stopping.held.insert(tid);
        stopping
            .unfinished
            .extend(unfinished.map(|call| (tid, call)));
        self.act_if_stopped(pid);
        Ok(true)
    }

    /// Returns whether all threads of a process are stopped that are to be.
    pub(in crate::tracer) fn is_stopped(&self, pid: i32) -> bool {
        let threads = self.processes.threads_of(pid);
        let stopping = self.processes.stopping(pid);
        let still = |stopping: &&Stopping| threads.iter().all(|tid| stopping.held.contains(tid));
        !threads.is_empty() && stopping.filter(still).is_some()
    }

    /// Does what the threads of a process were stopped for, if all of them are.
    pub(in crate::tracer) fn act_if_stopped(&mut self, pid: i32) {
        let _settling = Arc::clone(&self.job.mapped.shared.settling);
        if !self.is_stopped(pid)
            || self.is_being_held(pid)
            || !self.is_precopied_apart(pid) && self.stop_group(pid)
        {
            return;
        }
        let Ok(tracker) = self.track_writes(pid).transpose() else {
            self.skip_precopy_out(pid);
            return self.act_if_stopped(pid);
        };
        let Some(stopping) = self
            .processes
            .end_stopping(pid, Phase::Stopped, ALL_STOPPED)
        else {
            return;
        };
        let threads = self.processes.threads_of(pid);
        let left = match (stopping.host(), tracker) {
            (Some(to), Some(tracker)) => {
                self.begin_precopy_out(pid, to, tracker);
                return self.resume_threads(&threads, &stopping.unfinished);
            }
            (Some(to), None) => self.leave_home(pid, &stopping, to),
            (None, _) => {
                self.processes
                    .settle(pid, "its tracing options can now be changed");
                return self.resume_threads(&threads, &stopping.unfinished);
            }
        };
        if let Err(error) = left {
            self.stay_at_home(pid, &stopping, error);
        }
        self.act_without(pid);
    }

    pub(super) fn resume_threads(
        &mut self,
        threads: &[i32],
        unfinished: &HashMap<i32, Unfinished>,
    ) {
        for tid in threads {
            self.attempt(*tid, "resume it", |tracer| {
                ptrace::set_options(*tid, HOME_OPTIONS)?;
                tracer.resume_at_home(*tid, unfinished.get(tid).copied())
            });
        }
    }

    /// Resumes a process whose threads are being stopped.
    pub(in crate::tracer) fn cancel_stop(&mut self, pid: i32, reason: &Reason) {
        let stopping = self.processes.end_stopping(pid, Phase::Home, reason);
        let Some(mut stopping) = stopping else {
            return;
        };
        for tid in self.processes.threads_of(pid) {
            if let Some(tracee) = self.tracees.get_mut(&tid)
                && !tracee.stopped
                && !stopping.held.contains(&tid)
            {
                tracee.passing_stop = Some(PassingStop(stopping.waits.remove(&tid)));
            }
        }
        let held: Vec<i32> = stopping.held.into_iter().collect();
        self.job.precopies.end(pid);
        match &stopping.goal {
            Goal::Leave(..) | Goal::Precopy(_) => {
                tracing::info!("process {pid} stays at home: {reason}");
                self.stayed(pid, reason.clone());
            }
            Goal::Relax | Goal::Hold => {}
        }
        self.resume_threads(&held, &stopping.unfinished);
        for other in stopping.with {
            self.cancel_stop(other, reason);
        }
    }

    fn check_stop_at(&mut self, pid: i32, when: Instant) -> Deadline {
        let check = Step::of(pid, move |tracer| {
            tracer.check_stop(pid);
            Ok(())
        });
        self.agenda.at(when, check)
    }

    /// Resumes a process of which a thread does not stop.
    fn check_stop(&mut self, pid: i32) {
        let Some(stopping) = self.processes.stopping(pid) else {
            return;
        };
        let (now, timeout) = (Instant::now(), stopping.since + STOP_TIMEOUT);
        // A feature that holds processes has a timeout of its own, for all of them.
        let timeout = (!self.is_being_held(pid)).then_some(timeout);
        let next = match timeout {
            Some(timeout) if timeout <= now => return self.cancel_stop(pid, &Reason::DoesNotStop),
            Some(timeout) if stopping.held.contains(&pid) => timeout,
            None if stopping.held.contains(&pid) => return,
            _ if has_lost_leader(pid) => return self.cancel_stop(pid, &Reason::LostLeader),
            _ => now + LEADER_INTERVAL,
        };
        let check = self.check_stop_at(pid, next);
        if let Some(stopping) = self.processes.stopping_mut(pid) {
            stopping.check = check;
        }
    }
}
