//! Signals that a process of the host sends to a body, as a shutdown does to all. They are not the program's.

use sys::errno::ERESTARTNOHAND;
use sys::ptrace::SignalFields;
use sys::ptrace::{self, SignalInfo};
use sys::thread::lock;

use crate::guest::Thread;
use crate::tracer::{Result, Tracer};

/// Whether a signal with these details was sent from outside the guests' namespace, which shows as pid 0.
pub(crate) fn is_from_outside(info: &SignalInfo) -> bool {
    [libc::SI_USER, libc::SI_TKILL, libc::SI_QUEUE].contains(&info.code()) && info.sender() == 0
}

/// Whether the runtime has sent `signal` to `thread` or its process.
fn is_expected(thread: &Thread, signal: i32) -> bool {
    let process = &thread.process;
    let incoming = lock(&process.incoming);
    let mut sent = incoming.iter().filter(|sent| sent.signal == signal);
    process.holds(signal) || sent.any(|sent| [0, thread.tid].contains(&sent.tid))
}

impl Tracer {
    /// Discards the signal that thread `outer` is about to receive if a stranger has sent it. Returns whether it did.
    pub(crate) fn discard_strange(&mut self, outer: i32, signal: i32) -> Result<bool> {
        let Some(thread) = self.supervisor.threads.get(outer) else {
            return Ok(false);
        };
        if is_expected(&thread, signal) || !is_from_outside(&ptrace::signal_info(outer)?) {
            return Ok(false);
        }
        let rest = self.shortenings.interrupted(outer)?;
        self.end_suspension(outer, &thread)?;
        let mut regs = ptrace::registers(outer)?;
        if regs.orig_rax as i64 >= 0 && regs.rax as i64 == -i64::from(libc::EINTR) {
            // The call is repeated, unless a handler runs first.
            regs.rax = ERESTARTNOHAND as u64;
            ptrace::set_registers(outer, &regs)?;
        }
        self.resume_call(outer, rest).map(|()| true)
    }
}
