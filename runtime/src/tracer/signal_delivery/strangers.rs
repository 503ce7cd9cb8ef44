//! Signals that a process of the host sends to a body, as a shutdown does to all. They are not the program's.

use sys::errno::ERESTARTNOHAND;

use crate::host_tid::HostTid;
use crate::signals::is_from_outside;
use crate::tracer::{Result, Tracer};

impl Tracer {
    /// Discards the signal that thread `outer` is about to receive if a stranger has sent it. Returns whether it did.
    pub(crate) fn discard_strange(&mut self, outer: HostTid, signal: i32) -> Result<bool> {
        let Some(thread) = self.thread(outer) else {
            return Ok(false);
        };
        if thread.process.signals.is_sent_to(thread.tid, signal)
            || !is_from_outside(&outer.signal_info()?)
        {
            return Ok(false);
        }
        let rest = self.shortenings.interrupted(outer.raw())?;
        self.suspensions.end(outer)?;
        let mut regs = outer.registers()?;
        if regs.orig_rax as i64 >= 0 && regs.rax as i64 == -i64::from(libc::EINTR) {
            // The call is repeated, unless a handler runs first.
            regs.rax = ERESTARTNOHAND as u64;
            outer.set_registers(&regs)?;
        }
        self.resume_call(outer, rest).map(|()| true)
    }
}
