//! Looks at paths that a guest answers within itself, without a system call.
//!
//! The guest has the [`table`] mapped: a read-only copy of the path cache, with code that searches it
//! ([`sys::lookup_stub`]). A prepared copy of its C [`library`] jumps there before the calls in question. The
//! filter stays the boundary: a guest that goes round all this makes the calls.
//!
//! Nothing of it travels. A thread leaves that code before a signal or a move, and images have the original library.

pub(crate) mod library;
pub(crate) mod table;

use std::io;

use sys::lookup_stub::{self, SAVED_BELOW};
use sys::{ptrace, vm};

/// Puts stopped thread `outer` back before its `syscall` instruction, if it is on its way to answering the call
/// itself. Returns whether it was.
pub(crate) fn leave(outer: i32) -> io::Result<bool> {
    let mut regs = ptrace::registers(outer)?;
    let offset = regs.rip.wrapping_sub(table::ADDRESS);
    if offset >= lookup_stub::code().len() as u64 {
        let Some(call) = library::island_at(outer, regs.rip) else {
            return Ok(false);
        };
        (regs.rax, regs.rcx) = call;
    } else if offset >= lookup_stub::saved_offset() {
        let mut saved = [[0; 8]; 6];
        vm::read(
            outer,
            regs.rsp.wrapping_sub(SAVED_BELOW),
            saved.as_flattened_mut(),
        )?;
        [regs.rax, regs.rcx, regs.rdi, regs.rsi, regs.rdx, regs.r8] = saved.map(u64::from_ne_bytes);
    }
    regs.rip = regs.rcx;
    ptrace::set_registers(outer, &regs).map(|()| true)
}
