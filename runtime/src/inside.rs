//! Calls that a guest answers within itself, without a system call.
//!
//! The guest has the [`table`] mapped: a read-only copy of the path cache, with code that searches it
//! ([`sys::lookup_stub`]). A prepared copy of its C [`library`] jumps there from the [`sites`] of the calls in question.
//! What changes state, such as an open or a write, it may do as far as the runtime [`offers`] that. The filter stays
//! the boundary: a guest that goes round all this makes the calls.
//!
//! Nothing of it travels. A thread leaves that code before a signal or a move, and images have the original library.

pub(crate) mod equip;
pub(crate) mod library;
pub(crate) mod offers;
mod sites;
pub(crate) mod table;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use sys::ledger::Ledger;
use sys::lookup_stub::{self, Progress, SAVED_BELOW};
use sys::{ptrace, vm};

/// What a program has mapped to answer calls. Its children have the same, until they execute another program.
pub(crate) struct Equipment {
    pub(crate) ledger: Ledger,
    pub(crate) volume: Arc<table::Volume>,
    /// The code of its ld.so. Only that gets a prepared library: others who map one, as Valgrind does, read the code.
    pub(crate) loader: Range<u64>,
}

/// Puts stopped thread `outer` before its `syscall` instruction if it is on its way to answering the call itself, or
/// behind it if it has done so. Returns whether it was in that code.
pub(crate) fn leave(outer: i32) -> io::Result<bool> {
    let mut regs = ptrace::registers(outer)?;
    match lookup_stub::progress(regs.rip, regs.eflags) {
        None if sites::finish_island(outer, &mut regs).is_none() => return Ok(false),
        None | Some(Progress::Entered) => {}
        Some(progress) => {
            let mut saved = [[0; 8]; 7];
            vm::read(
                outer,
                regs.rsp.wrapping_sub(SAVED_BELOW),
                saved.as_flattened_mut(),
            )?;
            let [result, former @ ..] = saved.map(u64::from_ne_bytes);
            [regs.rax, regs.rcx, regs.rdi, regs.rsi, regs.rdx, regs.r8] = former;
            if progress == Progress::Answered {
                (regs.rax, regs.rcx) = (result, regs.rcx.wrapping_add(sites::SYSCALL.len() as u64));
            }
        }
    }
    regs.rip = regs.rcx;
    ptrace::set_registers(outer, &regs).map(|()| true)
}
