//! CPU time at home: what a process has used on hosts is added to the results of its calls.
//!
//! A process that has asked on a host gets a filter when it comes home, under which it stops at
//! such calls. Its children inherit it. No other process has one.

use sys::ptrace;
use sys::seccomp::COUNTING_MARK;

use crate::tracer::resume::Resume;
use crate::tracer::{Result, Tracer};

impl Tracer {
    /// Handles a stop of a thread by a seccomp filter.
    pub(super) fn stopped_by_filter(&mut self, tid: i32) -> Result<()> {
        if ptrace::event_message(tid)? != u64::from(COUNTING_MARK) {
            // A filter of the program itself, which has no tracer: seccomp(2), ENOSYS.
            let mut regs = ptrace::registers(tid)?;
            regs.orig_rax = u64::MAX;
            regs.rax = -i64::from(libc::ENOSYS) as u64;
            ptrace::set_registers(tid, &regs)?;
            return self.resume(tid, Resume::Run);
        }
        if let Some(tracee) = self.tracees.get_mut(&tid) {
            // A deputy's call is for its body, which adds the time.
            tracee.asks_cpu_time = tracee.thread.is_none();
        }
        self.resume(tid, Resume::Run)
    }

    /// Corrects the result of a call that returns CPU time.
    pub(super) fn add_cpu_time(&mut self, tid: i32) -> Result<()> {
        if let Some(pid) = self.tracees.get(&tid).map(|tracee| tracee.pid) {
            match self.job.accounts.add_to_result(pid, tid) {
                // The program has passed no buffer, or has taken it away.
                Err(error) if error.raw_os_error() == Some(libc::EFAULT) => {}
                added => added?,
            }
        }
        self.resume(tid, Resume::Run)
    }
}
