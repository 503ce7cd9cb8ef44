//! Threads at home whose system calls are checked: for ptrace(2) ([`detach`](super::detach)), for a feature, for [failed writes](super::late_errors),
//! for [rings](super::optional_rings), and for mappings of memory that guests use. That last check comes behind the call: a guest that maps the memory later then finds the thread's mapping.

use image::interrupted_calls::{Unfinished, wait_start};
use sys::ptrace::{self, Registers, SignalFields, Stop};

use super::table::Phase;
use super::tracee::{Failing, PassingStop, Tracee, Watched};
use super::{HeldThread, Question, Result, Tracer};
use crate::process::kin;
use crate::shared_files::attachers::Attached;

impl Tracer {
    /// Returns whether the program of a process at home can trace others.
    pub(super) fn can_trace(&mut self, pid: i32) -> bool {
        if let Some(known) = self.processes.get(pid).and_then(|p| p.can_trace) {
            return known;
        }
        let can_trace = self.job.debuggers.can_trace(pid);
        if let Some(process) = self.processes.get_mut(pid) {
            process.can_trace = Some(can_trace);
        }
        can_trace
    }

    /// Checks the first calls of a child whose program can trace: it may ask to be traced.
    pub(super) fn watch_newborn(&mut self, child: i32, parent: i32) {
        let can_trace = self.can_trace(parent);
        if let Some(process) = self.processes.get_mut(child) {
            process.can_trace = Some(can_trace);
        }
        self.watch_calls(child);
    }

    /// Checks the next calls of a thread if its program can trace, or map memory of guests: it is
    /// new, or was on a host until now, where all calls are seen.
    pub(super) fn watch_calls(&mut self, tid: i32) {
        let pid = self.process_of(tid);
        let is_watched =
            self.watches_all() || self.is_watched_by_feature(pid) || self.can_trace(pid);
        let watched = is_watched.then(Watched::anew);
        if let Some(tracee) = self.tracees.get_mut(&tid) {
            tracee.watched = watched;
        }
    }

    /// Whether any thread at home could map memory of guests, or has to report a failed write.
    fn watches_all(&self) -> bool {
        self.job.mapped.shared.can_be_attached() || self.job.write_errors.has_any()
    }

    pub(super) fn is_watched(&self, tid: i32) -> bool {
        let tracee = self.tracees.get(&tid);
        tracee.is_some_and(|tracee| {
            tracee.thread.is_none()
                && (tracee.watched.is_some() || self.clock_lead(tracee.pid).is_some())
        })
    }

    /// Handles a stop before or after a checked call, and returns whether it is one. If the thread
    /// is about to trace, its process is detached first. If it asks to be traced, so is its parent,
    /// if that is at home.
    pub(super) fn handle_call_stop(&mut self, tid: i32) -> Result<bool> {
        let at_home = |tracee: &&mut Tracee| tracee.thread.is_none();
        let Some(tracee) = self.tracees.get_mut(&tid).filter(at_home) else {
            return Ok(false);
        };
        if self.shortenings.is_running(tid) {
            // It makes the rest of a call. Its next one is checked.
            return Ok(false);
        }
        let pid = tracee.pid;
        let is_reported = self
            .processes
            .get(pid)
            .is_some_and(|process| process.watched_for.is_some());
        let Some(watched) = &mut tracee.watched else {
            return Ok(false);
        };
        if !is_at_call(tid)? {
            return Ok(false);
        }
        let mut regs = ptrace::registers(tid)?;
        let is_before = regs.rax as i64 == -i64::from(libc::ENOSYS);
        let is_to_trace = is_before && regs.orig_rax as i64 == libc::SYS_ptrace;
        if is_to_trace && let Some(postcopy) = self.processes.postcopy_in_mut(pid) {
            let stop = Stop::Signal(libc::SIGTRAP);
            postcopy.postponed.push((tid, stop));
            return Ok(true);
        }

        // The search for a file does not count: the loader makes dozens of calls for each directory of its path.
        let has_missed = [libc::ENOENT, libc::ENOTDIR, libc::EACCES].map(|errno| -i64::from(errno));
        watched.stops_left = match has_missed.contains(&(regs.rax as i64)) {
            true => watched.stops_left.saturating_add(1),
            false => watched.stops_left - 1,
        };
        let mut is_last = watched.stops_left == 0;
        let mut is_failing = false;
        if let Some(Failing { result, arguments }) = tracee.failing.take() {
            (regs.rax, [regs.rdi, regs.rsi]) = (result as u64, arguments);
            ptrace::set_registers(tid, &regs)?;
            self.job.write_errors.note_call(regs.orig_rax as i64);
        } else if is_before && self.refuse_optional_ring(tid, regs)? {
            is_last = false;
        } else {
            if regs.rax as i64 >= 0 {
                self.add_to_wait(pid, tid, &regs)?;
            }
            is_failing = self.report_late_error(tid, regs)?;
        }
        let lasts = is_last && (self.watches_all() || is_reported || is_failing);
        if is_last && let Some(tracee) = self.tracees.get_mut(&tid) {
            tracee.watched = lasts.then(Watched::anew);
        }
        if is_to_trace {
            if regs.rdi == libc::PTRACE_TRACEME as u64 {
                let parent = kin::parent(pid);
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
        if is_reported {
            let thread = HeldThread { tid, rest: None };
            self.ask(Question::Call { pid, thread });
        } else {
            self.resume_at_home(tid, None)?;
        }
        Ok(true)
    }

    /// Has the call before which thread `tid` is stopped end with `result`. Only close(2) still has its effect.
    pub(super) fn fail_call(&mut self, tid: i32, mut regs: Registers, result: i64) -> Result<()> {
        if let Some(tracee) = self.tracees.get_mut(&tid) {
            let arguments = [regs.rdi, regs.rsi];
            tracee.failing = Some(Failing { result, arguments });
        }
        if regs.orig_rax as i64 == libc::SYS_close {
            return Ok(());
        }
        // EBADF or EFAULT: the call has no effect. Another number of the call might offend the program's seccomp filter.
        [regs.rdi, regs.rsi] = [u64::MAX; 2];
        ptrace::set_registers(tid, &regs)
    }

    pub(super) fn is_watched_by_feature(&self, pid: i32) -> bool {
        self.processes
            .get(pid)
            .is_some_and(|process| process.watched_for.is_some())
    }

    /// Checks the calls of all threads at home from now on, as long as [that is needed](Self::watches_all).
    pub(super) fn watch_attachers(&mut self) {
        for tid in Vec::from_iter(self.tracees.keys().copied()) {
            self.watch_running(tid);
        }
    }

    /// Checks the next calls of a thread at home that may be running. A call that it waits in is one of them.
    pub(super) fn watch_running(&mut self, tid: i32) {
        let Some(tracee) = self
            .tracees
            .get_mut(&tid)
            .filter(|tracee| tracee.thread.is_none())
        else {
            return;
        };
        let phase = self
            .processes
            .get(tracee.pid)
            .map(|process| process.phase());
        if tracee.watched.replace(Watched::anew()).is_none()
            && !tracee.stopped
            && !tracee.dumps_core
            && !matches!(phase, Some(Phase::Stopping(_) | Phase::Stopped))
        {
            tracee.passing_stop = Some(PassingStop(wait_start::of_blocked(tid)));
            self.ask_to_stop(tid);
        }
    }

    /// Checks the calls of a new thread, or a new program, if those of all are checked.
    pub(super) fn watch_attacher(&mut self, tid: i32) {
        if self.watches_all() {
            self.watch_calls(tid);
        }
    }

    /// Resumes a thread at home, unless it has just mapped memory that guests may use.
    pub(super) fn resume_at_home(&mut self, tid: i32, rest: Option<Unfinished>) -> Result<()> {
        if self.is_watched(tid)
            && self.job.mapped.shared.can_be_attached()
            && let Some(attached) = attached_by(&ptrace::registers(tid)?)
        {
            self.ask(Question::Attached(HeldThread { tid, rest }, attached));
            return Ok(());
        }
        self.resume_call(tid, rest)
    }
}

/// Returns whether a thread that was stopped by SIGTRAP is before or after a call.
pub(super) fn is_at_call(tid: i32) -> Result<bool> {
    // si_code of such a stop, ptrace(2).
    Ok(ptrace::signal_info(tid)?.code() == libc::SIGTRAP)
}

/// Returns what a thread has mapped shared, if it is stopped behind such a call.
fn attached_by(regs: &Registers) -> Option<Attached> {
    let flags = regs.r10 as i32;
    match regs.orig_rax as i64 {
        _ if (regs.rax as i64) < 0 => None,
        libc::SYS_shmat => Some(Attached::Segment(regs.rdi as i32)),
        libc::SYS_mmap if flags & (libc::MAP_SHARED | libc::MAP_ANONYMOUS) == libc::MAP_SHARED => {
            Some(Attached::File(regs.r8 as i32))
        }
        _ => None,
    }
}
