//! Reports [failed writes](crate::process::write_errors) to processes at home, whose calls are
//! [watched](super::watched_calls) for that.

use sys::ptrace::{self, Registers};

use super::{Result, Tracer};
use crate::process::write_errors::STATUS;
use crate::user_message;

impl Tracer {
    /// Handles a stop of thread `tid` before or after a call. Returns whether the stop after this call is needed.
    pub(super) fn report_late_error(&mut self, tid: i32, mut regs: Registers) -> Result<bool> {
        let (errors, nr) = (&self.job.write_errors, regs.orig_rax as i64);
        let pid = self.process_of(tid);
        if regs.rax as i64 != -i64::from(libc::ENOSYS) {
            errors.note_call(nr);
            return Ok(false);
        }
        let is_exit = [libc::SYS_exit_group, libc::SYS_exit].contains(&nr);
        if is_exit && regs.rdi as u8 == 0 && errors.is_untold(pid) {
            regs.rdi = STATUS as u64;
            return ptrace::set_registers(tid, &regs).map(|()| false);
        }
        match errors.take((pid, tid), nr, regs.rdi as i32) {
            Some(result) => self.fail_call(tid, regs, result).map(|()| true),
            None => Ok(false),
        }
    }

    /// Kills process `pid` if it leaves the job before it has learned of a failed write: its status could be 0.
    pub(super) fn end_if_untold(&self, pid: i32) {
        if self.job.write_errors.is_untold(pid) {
            let text = format!(
                "process {pid} is killed: it is about to trace or to be traced, and could not be told of its failed write afterwards"
            );
            user_message::write(pid, &text);
            ptrace::kill_if_alive(pid);
            self.job.write_errors.forget(pid);
        }
    }
}
