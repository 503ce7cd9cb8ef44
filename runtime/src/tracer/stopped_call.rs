//! A thread that is stopped before a system call (PTRACE_EVENT_SECCOMP): what becomes of the call.

use std::sync::Arc;
use std::time::Instant;

use sys::ptrace::Registers;

use super::resume::Resume;
use super::{Result, Tracer};
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::host_tid::HostTid;
use crate::inbox::{Checked, Order};

/// Asks home about a call, given by its number and arguments. `None`: the thread is gone.
pub(crate) type Check = fn(&mut Worker, &Thread, u64, &[u64; 6]) -> Option<Checked>;

impl Tracer {
    /// Resumes a thread so that it makes its call again, after any stop that it owes.
    pub(crate) fn repeat_call(&self, outer: HostTid, mut regs: Registers) -> Result<()> {
        regs.rip -= 2;
        let nr = regs.orig_rax as i64;
        self.answer_call(outer, regs, nr)
    }

    /// Resumes a thread with the `result` of its call, which is not made.
    pub(crate) fn answer_call(
        &self,
        outer: HostTid,
        mut regs: Registers,
        result: i64,
    ) -> Result<()> {
        (regs.rax, regs.orig_rax) = (result as u64, u64::MAX);
        outer.set_registers(&regs)?;
        self.resume(outer, Resume::Run)
    }

    /// Has a helper ask home what becomes of the call at which a thread is stopped.
    pub(crate) fn ask_home(&mut self, thread: &Arc<Thread>, check: Check) -> Result<()> {
        let outer = thread.outer;
        let regs = outer.registers()?;
        if thread.process.is_leaving() {
            return self.repeat_call(outer, regs);
        }
        let started = self.supervisor.settings.times_calls.then(Instant::now);
        let (supervisor, thread) = (Arc::clone(&self.supervisor), Arc::clone(thread));
        self.supervisor.helpers.run(Box::new(move || {
            let mut worker = Worker::new(Arc::clone(&supervisor));
            // Otherwise the thread's lane is gone, and the thread with it.
            if let Some(checked) = check(&mut worker, &thread, regs.orig_rax, &arguments(&regs)) {
                supervisor.inbox.send(Order::Checked {
                    outer,
                    checked,
                    started,
                });
            }
        }));
        Ok(())
    }
}

/// Puts a thread back before its `syscall` instruction, to make call `nr` there.
pub(crate) fn rewind(regs: &mut Registers, nr: u64) {
    regs.rip -= 2;
    (regs.rax, regs.orig_rax) = (nr, u64::MAX);
}

/// Arguments of the call that a thread makes.
pub(crate) fn arguments(regs: &Registers) -> [u64; 6] {
    [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9]
}
