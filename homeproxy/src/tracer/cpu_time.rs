//! CPU time at home: what a process has used on hosts is added to the results of its calls.
//!
//! A process that has asked on a host gets a filter when it comes home, under which it stops at
//! such calls. Its children inherit it. No other process has one.

use sys::ptrace;
use sys::seccomp::COUNTING_MARK;

use super::tracee::Signals;
use super::{Result, Tracer};

impl Tracer {
    /// Handles a stop of a thread by a seccomp filter.
    pub(super) fn stopped_by_filter(&mut self, tid: i32) -> Result<()> {
        if ptrace::event_message(tid)? != u64::from(COUNTING_MARK) {
            // A filter of the program itself, which has no tracer: seccomp(2), ENOSYS.
            let mut regs = ptrace::registers(tid)?;
            regs.orig_rax = u64::MAX;
            regs.rax = -i64::from(libc::ENOSYS) as u64;
            ptrace::set_registers(tid, &regs)?;
            return self.receive_at_home(tid, 0);
        }
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return ptrace::resume(tid, 0);
        };
        if tracee.thread.is_none() {
            tracee.asks_cpu_time = true;
            return ptrace::resume_to_call_end(tid, 0);
        }
        // A deputy's call is for its body, which adds the time.
        let is_told_to_stop = tracee.interrupt.is_some()
            || tracee.ending.is_some()
            || tracee.signals != Signals::Leave;
        if is_told_to_stop {
            // This stop has used up the pending interruption.
            ptrace::interrupt(tid)?;
        }
        ptrace::resume(tid, 0)
    }

    /// Corrects the result of a call that returns CPU time.
    pub(super) fn has_asked(&mut self, tid: i32) -> Result<()> {
        if let Some(pid) = self.tracees.get(&tid).map(|tracee| tracee.pid) {
            let added = self.job.accounts.add_to_result(pid, tid);
            added
                .inspect_err(|error| tracing::debug!("CPU time of thread {tid}: {error}"))
                .ok();
        }
        self.receive_at_home(tid, 0)
    }
}
