//! A call that a migration has interrupted is still under way to the program. So a signal handler must end it, even if the
//! thread has not entered it again yet.

use sys::errno::{ERESTARTNOHAND, ERESTARTSYS, RESTARTS};
use sys::ptrace::Registers;

use super::next_call::SYSCALL;

/// A call in which a thread has waited, and that it is going to repeat.
#[derive(Debug, Clone, Copy)]
pub struct BegunCall {
    /// Its number.
    pub nr: u64,
    /// Address behind its instruction.
    rip: u64,
    /// The kernel's restart code, which says what a handler does to the call.
    code: u64,
}

impl BegunCall {
    /// Returns the call in which a stopped thread with these registers has been waiting.
    pub fn of(regs: &Registers) -> Option<BegunCall> {
        let has_waited = matches!(regs.rax as i64, ERESTARTSYS | ERESTARTNOHAND);
        (regs.orig_rax as i64 >= 0 && has_waited).then_some(BegunCall {
            nr: regs.orig_rax,
            rip: regs.rip,
            code: regs.rax,
        })
    }

    /// Whether the kernel has put the thread before the call's instruction.
    pub(super) fn is_rewound(&self, regs: &Registers) -> bool {
        self.rip.wrapping_sub(regs.rip) == SYSCALL.len() as u64 && regs.rax == self.nr
    }

    /// Returns the registers of the first interruption, unless the call has returned since.
    pub fn interrupted(&self, mut regs: Registers) -> Option<Registers> {
        let is_within = (regs.rip, regs.orig_rax) == (self.rip, self.nr)
            && RESTARTS.contains(&(regs.rax as i64));
        (is_within || self.is_rewound(&regs)).then(|| {
            (regs.orig_rax, regs.rip, regs.rax) = (self.nr, self.rip, self.code);
            regs
        })
    }
}
