//! Processes that are detached because another process is to trace them: a process has one tracer.
//!
//! A program that calls ptrace(2) on a host is recalled, and detached before the call. System calls
//! at home are not seen, only births. So a program that can trace (`debuggers.rs`) is detached when
//! it calls vfork(2), as debuggers do to start their target, and when a child asks to be traced.
//! The child does that among its first calls, or among the first after it has come home.
//!
//! A program with LeakSanitizer makes a process that traces it, in a way that shows at home only when
//! it has happened. So such a program is detached when it begins at home, or comes there.
//!
//! A process that lacks some of its memory stays stopped at that call until all of it is here: only
//! the home proxy can bring it.

use image::Image;
use image::interrupted_calls::{self, Unfinished};
use reasons::Reason;
use sys::proc_text::status_field;
use sys::ptrace::SignalFields;
use sys::ptrace::{self, Stop};

use super::{Result, Tracer};
use crate::process::table::Phase;
use crate::process::tracee::{Tracee, Watched};
use crate::tracer::debuggers;

impl Tracer {
    /// Detaches a process that has come home to trace or to be traced, so that its children are not
    /// traced either. It does not belong to the job any more. Returns `false` if it still lacks
    /// memory; its next calls are checked then.
    pub(crate) fn detach_restored(&mut self, pid: i32, image: &Image) -> bool {
        if !self.may_be_detached(pid) {
            if let Some(process) = self.processes.get_mut(pid) {
                process.can_trace = Some(true);
            }
            return false;
        }
        self.job.journal.released(pid);
        if self
            .processes
            .get(pid)
            .is_some_and(|p| !p.movers.is_empty())
        {
            // The process was to migrate to another host through home.
            self.stayed(pid, Reason::BeginsToTrace);
        }
        for thread in &image.threads {
            self.forget(thread.tid);
            // ESRCH: killed meanwhile.
            let _ = ptrace::detach(thread.tid, 0);
        }
        true
    }

    /// Returns whether the program of a process at home can trace others.
    fn can_trace(&mut self, pid: i32) -> bool {
        if let Some(known) = self.processes.get(pid).and_then(|p| p.can_trace) {
            return known;
        }
        let can_trace = self.job.debuggers.can_trace(pid);
        if let Some(process) = self.processes.get_mut(pid) {
            process.can_trace = Some(can_trace);
        }
        can_trace
    }

    /// Returns whether a process can be detached: it is at home and has all of its memory. Missing
    /// pages would read as zeros.
    fn may_be_detached(&self, pid: i32) -> bool {
        let process = self.processes.get(pid);
        process.is_some_and(|process| match process.phase() {
            Phase::PostcopyIn(_) | Phase::Detaching => false,
            _ => !process.is_away(),
        })
    }

    /// Returns whether a process is detached whose thread `tid` has just made a child: it has
    /// called vfork(2) at home, and can trace.
    pub(crate) fn is_to_be_detached(&mut self, tid: i32) -> bool {
        let Some(tracee) = self.tracees.get(&tid) else {
            return false;
        };
        let (pid, at_home) = (tracee.pid, tracee.thread.is_none());
        let has_called_vfork = || {
            let registers = ptrace::registers(tid);
            registers.is_ok_and(|regs| regs.orig_rax as i64 == libc::SYS_vfork)
        };
        at_home && has_called_vfork() && self.can_trace(pid)
    }

    /// Detaches the process of thread `parent`, which is stopped at its vfork(2), and the child.
    pub(crate) fn detach_with_child(&mut self, parent: i32) -> Result<()> {
        let pid = self.tracees.get(&parent).map_or(parent, |t| t.pid);
        if let Some(postcopy) = self.processes.postcopy_in_mut(pid) {
            postcopy.postponed.push((parent, Stop::Vfork));
            return Ok(());
        }
        self.detach_all(pid);
        self.detach(parent, Stop::Vfork)
    }

    /// Detaches all threads of a process, each at its next stop.
    fn detach_all(&mut self, pid: i32) {
        let why = Reason::BeginsToTrace;
        self.cancel_stop(pid, &why);
        self.cancel_precopy_out(pid);
        self.stayed(pid, why.clone());
        self.job.journal.released(pid);
        self.processes.enter(pid, Phase::Detaching, why);
        for tid in self.processes.threads_of(pid) {
            self.ask_to_stop(tid);
        }
    }

    /// Checks the first calls of a child whose program can trace: it may ask to be traced.
    pub(crate) fn watch_newborn(&mut self, child: i32, parent: i32) {
        let can_trace = self.can_trace(parent);
        if let Some(process) = self.processes.get_mut(child) {
            process.can_trace = Some(can_trace);
        }
        self.watch_calls(child);
    }

    /// Checks the next calls of a thread if its program can trace, or map memory of guests: it is
    /// new, or was on a host until now, where all calls are seen.
    pub(crate) fn watch_calls(&mut self, tid: i32) {
        let pid = self.tracees.get(&tid).map_or(tid, |t| t.pid);
        let is_watched =
            self.job.mapped.shared.can_be_attached() || self.reruns.has(pid) || self.can_trace(pid);
        let watched = is_watched.then(Watched::anew);
        if let Some(tracee) = self.tracees.get_mut(&tid) {
            tracee.watched = watched;
        }
    }

    /// Resumes a thread at home, as soon as no guest uses memory that it has just mapped.
    pub(crate) fn resume_at_home(&mut self, tid: i32, rest: Option<Unfinished>) -> Result<()> {
        let Some(objects) = self.just_attached(tid) else {
            return self.resume_call(tid, rest);
        };
        self.await_guests(tid, objects, rest);
        Ok(())
    }

    pub(crate) fn is_watched(&self, tid: i32) -> bool {
        let tracee = self.tracees.get(&tid);
        tracee.is_some_and(|tracee| tracee.thread.is_none() && tracee.watched.is_some())
    }

    /// Handles a stop before or after a checked call, and returns whether it is one. If the thread
    /// is about to trace, its process is detached first. If it asks to be traced, so is its parent,
    /// if that is at home.
    pub(crate) fn stopped_at_call(&mut self, tid: i32) -> Result<bool> {
        let at_home = |tracee: &&mut Tracee| tracee.thread.is_none();
        let Some(tracee) = self.tracees.get_mut(&tid).filter(at_home) else {
            return Ok(false);
        };
        if self.shortenings.is_running(tid) {
            // It makes the rest of a call. Its next one is checked.
            return Ok(false);
        }
        let pid = tracee.pid;
        let Some(watched) = &mut tracee.watched else {
            return Ok(false);
        };
        if !is_at_call(tid)? {
            return Ok(false);
        }
        let regs = ptrace::registers(tid)?;
        let is_before = regs.rax as i64 == -i64::from(libc::ENOSYS);
        let is_to_trace = is_before && regs.orig_rax as i64 == libc::SYS_ptrace;
        if is_to_trace && let Some(postcopy) = self.processes.postcopy_in_mut(pid) {
            let stop = Stop::Signal(libc::SIGTRAP);
            postcopy.postponed.push((tid, stop));
            return Ok(true);
        }
        self.reruns.stopped_at_call(pid, tid)?;
        watched.stops_left -= 1;
        if watched.stops_left == 0 {
            let lasts = self.job.mapped.shared.can_be_attached() || self.reruns.has(pid);
            tracee.watched = lasts.then(Watched::anew);
        }
        if is_to_trace {
            if regs.rdi == libc::PTRACE_TRACEME as u64 {
                let parent = parent_of(pid);
                // A parent that is on a host comes home when it calls ptrace(2).
                if self.may_be_detached(parent) {
                    self.detach_all(parent);
                }
            }
            self.detach_all(pid);
            self.forget(tid);
            ptrace::detach(tid, 0)?;
            return Ok(true);
        }
        self.resume_at_home(tid, None)?;
        Ok(true)
    }

    /// Returns whether a thread is detached at its next stop.
    pub(crate) fn is_detaching(&self, tid: i32) -> bool {
        let pid = self.tracees.get(&tid).map_or(tid, |tracee| tracee.pid);
        let process = self.processes.get(pid);
        process.is_some_and(|process| matches!(process.phase(), Phase::Detaching))
    }

    /// Detaches a stopped thread, and the child that it has just made.
    pub(crate) fn detach(&mut self, tid: i32, stop: Stop) -> Result<()> {
        let tracee = self.tracees.get_mut(&tid);
        let asked = tracee.is_some_and(|tracee| std::mem::take(&mut tracee.asks_cpu_time));
        let is_watched = self.is_watched(tid);
        let mut deliver = 0;
        match stop {
            Stop::Signal(libc::SIGTRAP) if asked => {}
            Stop::Signal(libc::SIGTRAP) if is_watched && is_at_call(tid)? => {}
            Stop::Signal(signal) => {
                self.shortenings.signalled(tid)?;
                deliver = signal;
            }
            Stop::Trap(_) => drop(self.shortenings.interrupted(tid)?),
            Stop::Exec => self.forget_threads_of(tid, tid),
            Stop::Fork | Stop::Vfork => {
                let child = ptrace::event_message(tid)? as i32;
                if self.early.remove(&child).is_some() {
                    // ESRCH: killed meanwhile.
                    let _ = ptrace::detach(child, 0);
                } else {
                    self.adopt(child, child, None);
                    let why = "so is its parent";
                    self.processes.enter(child, Phase::Detaching, why);
                }
            }
            _ => {}
        }
        self.shortenings.forget(tid);
        // Remove it from the job, which is over when nothing of it is left.
        self.forget(tid);
        ptrace::detach(tid, deliver)
    }
}

/// Returns whether a process comes home to trace, or to be traced: it is about to call ptrace(2),
/// or vfork(2) for a child that will.
pub(crate) fn is_to_trace(image: &Image, known: &debuggers::Known) -> bool {
    let will_call = |nr| {
        let calls = |thread| interrupted_calls::will_call(thread, nr);
        image.threads.iter().any(calls)
    };
    let is_traced = image.threads.iter().any(interrupted_calls::will_be_traced);
    is_traced
        || will_call(libc::SYS_ptrace)
        || will_call(libc::SYS_vfork) && known.can_trace(image.pid)
}

/// Returns the parent of a process; 0: that has ended.
pub(crate) fn parent_of(pid: i32) -> i32 {
    let status = sys::proc_text::status(pid);
    status_field(&status, "PPid:")
        .and_then(|parent| parent.parse().ok())
        .unwrap_or(0)
}

/// Returns whether a thread that was stopped by SIGTRAP is before or after a call.
fn is_at_call(tid: i32) -> Result<bool> {
    // si_code of such a stop, ptrace(2).
    Ok(ptrace::signal_info(tid)?.code() == libc::SIGTRAP)
}
