//! Processes that are detached because another process is to trace them: a process has one tracer.
//!
//! A program that calls ptrace(2) on a host is recalled, and detached before the call. System calls
//! at home are not seen, only births. So a program that can trace ([`debuggers`]) is detached when
//! it calls vfork(2), as debuggers do to start their target, and when a child asks to be traced.
//! The child does that among its first calls, or among the first after it has come home.
//!
//! A program with LeakSanitizer makes a process that traces it, in a way that shows at home only when
//! it has happened. So such a program is detached when it begins at home, or comes there.
//!
//! A process that lacks some of its memory stays stopped at that call until all of it is here: only
//! the home proxy can bring it.

use image::Image;
use image::interrupted_calls::{self};
use reasons::Reason;

use sys::ptrace::{self, Stop};

use super::watched_calls::is_at_call;
use super::{Result, Tracer};
use crate::accounting::fact::Fact;
use crate::tracer::table::Phase;

use crate::debuggers;

impl Tracer {
    /// Detaches a process that has come home to trace or to be traced, so that its children are not
    /// traced either. It does not belong to the job any more. Returns `false` if it still lacks
    /// memory; its next calls are checked then.
    pub(super) fn detach_restored(&mut self, pid: i32, image: &Image) -> bool {
        if !self.may_be_detached(pid) {
            if let Some(process) = self.processes.get_mut(pid) {
                process.can_trace = Some(true);
            }
            return false;
        }
        self.job.ledger.record(pid, Fact::Released);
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

    /// Returns whether a process can be detached: it is at home and has all of its memory. Missing
    /// pages would read as zeros.
    pub(super) fn may_be_detached(&self, pid: i32) -> bool {
        let process = self.processes.get(pid);
        process.is_some_and(|process| match process.phase() {
            Phase::PostcopyIn(_) | Phase::Detaching => false,
            _ => !process.is_away(),
        })
    }

    /// Returns whether a process is detached whose thread `tid` has just made a child: it has
    /// called vfork(2) at home, and can trace.
    pub(super) fn is_to_be_detached(&mut self, tid: i32) -> bool {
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
    pub(super) fn detach_with_child(&mut self, parent: i32) -> Result<()> {
        let pid = self.process_of(parent);
        if let Some(postcopy) = self.processes.postcopy_in_mut(pid) {
            postcopy.postponed.push((parent, Stop::Vfork));
            return Ok(());
        }
        self.detach_all(pid);
        self.detach(parent, Stop::Vfork)
    }

    /// Detaches all threads of a process, each at its next stop.
    pub(super) fn detach_all(&mut self, pid: i32) {
        let why = Reason::BeginsToTrace;
        self.cancel_stop(pid, &why);
        self.cancel_precopy_out(pid);
        self.stayed(pid, why.clone());
        self.job.ledger.record(pid, Fact::Released);
        self.processes.enter(pid, Phase::Detaching, why);
        for tid in self.processes.threads_of(pid) {
            self.ask_to_stop(tid);
        }
    }

    /// Returns whether a thread is detached at its next stop.
    pub(super) fn is_detaching(&self, tid: i32) -> bool {
        let pid = self.process_of(tid);
        let process = self.processes.get(pid);
        process.is_some_and(|process| matches!(process.phase(), Phase::Detaching))
    }

    /// Detaches a stopped thread, and the child that it has just made.
    pub(super) fn detach(&mut self, tid: i32, stop: Stop) -> Result<()> {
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
pub(super) fn is_to_trace(image: &Image, known: &debuggers::Known) -> bool {
    let will_call = |nr| {
        let calls = |thread| interrupted_calls::will_call(thread, nr);
        image.threads.iter().any(calls)
    };
    let is_traced = image.threads.iter().any(interrupted_calls::will_be_traced);
    is_traced
        || will_call(libc::SYS_ptrace)
        || will_call(libc::SYS_vfork) && known.can_trace(image.pid)
}
