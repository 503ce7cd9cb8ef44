//! The call that a thread of an image is about to make.

use super::iovec::Read;
use super::{arguments, is_about_to_call, return_from_call};
use crate::process_state::registers::{from_words, to_words};
use crate::schema::Thread;

/// The instruction `syscall`.
pub(super) const SYSCALL: [u8; 2] = [0x0f, 0x05];

/// A system call, as registers show it.
#[derive(Debug, Clone, Copy)]
pub struct NextCall {
    /// Its number.
    pub nr: u32,
    /// Its arguments.
    pub args: [u64; 6],
    /// The thread's stack pointer.
    pub stack: u64,
}

/// Returns the call that `thread` makes or repeats before all else; `read` reads the memory of its process.
pub fn of(thread: &Thread, read: Read) -> Option<NextCall> {
    let (regs, mut next) = (from_words(&thread.registers), [0; 2]);
    let nr = match regs.orig_rax as i64 {
        0.. => regs.orig_rax,
        _ => (read(regs.rip, &mut next) && next == SYSCALL).then_some(regs.rax)?,
    };
    let nr = u32::try_from(nr).ok()?;
    is_about_to_call(&regs, nr).then(|| NextCall {
        nr,
        args: arguments(&regs),
        stack: regs.rsp,
    })
}

/// Has `thread` return from that call with `result`, without making it.
pub fn skip(thread: &mut Thread, result: i64) {
    let mut regs = from_words(&thread.registers);
    return_from_call(&mut regs, result as u64);
    thread.registers = to_words(&regs);
}
