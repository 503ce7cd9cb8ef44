//! The filter of a body on a kernel without `SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV`.
//!
//! There any signal would abort a notified call that home has begun. Only SIGKILL ends a ptrace stop, so the filter stops the
//! thread for its tracer instead. Only an mmap(2) from [`NOWHERE`] is notified: nothing else can give a body a descriptor.

use super::{AUDIT_ARCH_X86_64, JUMP_EQUAL, LOAD, NOWHERE, Notification, RETURN, bytes_of, op};
use crate::ptrace::Registers;

/// `SECCOMP_RET_DATA` of a call by the 64-bit ABI, and by another one.
const NATIVE: u32 = 0x7401;
const FOREIGN: u32 = 0x7402;

/// Returns a filter that stops the calls which `notifying` notifies.
pub fn filter(notifying: &[[u8; 8]]) -> Vec<[u8; 8]> {
    const UPPER_HALF_OF_ADDRESS: u32 = 12;
    let notify = || op(RETURN, 0, 0, libc::SECCOMP_RET_USER_NOTIF);
    let stop = |mark| op(RETURN, 0, 0, libc::SECCOMP_RET_TRACE | mark);
    let front = [
        op(LOAD, 0, 0, 4),
        op(JUMP_EQUAL, 1, 0, AUDIT_ARCH_X86_64),
        stop(FOREIGN),
        op(LOAD, 0, 0, 0),
        op(JUMP_EQUAL, 0, 5, libc::SYS_mmap as u32),
        op(LOAD, 0, 0, UPPER_HALF_OF_ADDRESS),
        op(JUMP_EQUAL, 0, 3, (NOWHERE >> 32) as u32),
        op(LOAD, 0, 0, super::FIRST_ARGUMENT + 8 * 4),
        op(JUMP_EQUAL, 1, 0, u32::MAX),
        notify(),
    ];
    let rest = notifying.iter().map(|old| {
        if *old == bytes_of(notify()) {
            bytes_of(stop(NATIVE))
        } else {
            *old
        }
    });
    front.into_iter().map(bytes_of).chain(rest).collect()
}

/// Describes the call before which thread `tid` has stopped with this event `message`, if such a filter has stopped it.
pub fn call(tid: i32, message: u64, regs: &Registers) -> Option<Notification> {
    let arch = match message as u32 {
        NATIVE => AUDIT_ARCH_X86_64,
        FOREIGN => 0,
        _ => return None,
    };
    let args = [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9];
    Some(Notification {
        id: 0,
        tid,
        nr: regs.orig_rax as i32,
        arch,
        ip: regs.rip,
        args,
    })
}
