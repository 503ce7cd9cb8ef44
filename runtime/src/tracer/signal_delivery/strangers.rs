//! Signals that a process of the host sends to a body, as a shutdown does to all. They are not the program's.

use sys::errno::ERESTARTNOHAND;
use sys::ptrace::SignalFields;
use sys::ptrace::SignalInfo;
use sys::thread::lock;

use crate::guest::{HostTid, Thread};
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
    pub(crate) fn discard_strange(&mut self, outer: HostTid, signal: i32) -> Result<bool> {
        let Some(thread) = self.thread(outer) else {
            return Ok(false);
        };
        if is_expected(&thread, signal) || !is_from_outside(&outer.signal_info()?) {
            return Ok(false);
        }
        let rest = self.shortenings.interrupted(outer.raw())?;
        self.end_suspension(&thread)?;
        let mut regs = outer.registers()?;
        if regs.orig_rax as i64 >= 0 && regs.rax as i64 == -i64::from(libc::EINTR) {
            // The call is repeated, unless a handler runs first.
            regs.rax = ERESTARTNOHAND as u64;
            outer.set_registers(&regs)?;
        }
        self.resume_call(outer, rest).map(|()| true)
    }
}
