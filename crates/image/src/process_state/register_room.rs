//! Room on the stack where the C library saves registers.
//!
//! glibc saves the extended registers while it looks up a function at its first call (ld.so(8), `LD_BIND_NOW`), and
//! while it allocates a thread's variables. It has asked the processor how much room that takes when the program
//! started. A processor with further registers fills more, and would overwrite the stack: XSAVE always, and XSAVEC
//! once those registers are in use. So a process that is captured gets enough room for every processor.

mod loaders;
mod trampoline;

use std::io;

use sys::{ptrace, vm};
use zerocopy::IntoBytes;

use crate::ImageError;
use crate::capture::maps::Line;
use crate::process_state::step_out::step_out;
use trampoline::Trampoline;

/// Size of the smallest area of XSAVE. glibc's variable is below that until it has asked the processor.
const ROOM_BYTES_MIN: u64 = 576;

/// Makes the room sufficient for all processors in process `pid`, whose `threads` are stopped.
///
/// # Errors
/// A thread has ended.
pub(crate) fn enlarge(
    pid: i32,
    threads: impl Iterator<Item = i32>,
    lines: &[Line],
) -> Result<(), ImageError> {
    let step = |source| ImageError::step("make room for registers", pid)(source);
    if may_be_measuring(pid).map_err(step)? {
        // The variable may still be overwritten. This way costs a private page of code, so it is not the usual one.
        let fix = |of: &Trampoline| ptrace::poke(pid, of.start, &of.taking_enough());
        return loaders::trampolines(pid, lines)
            .iter()
            .try_for_each(fix)
            .map_err(step);
    }
    enlarge_stored(pid, threads, lines)
}

/// Raises the sizes that the C library of process `pid` has stored. Its `threads` are stopped.
///
/// # Errors
/// A thread has ended.
pub fn enlarge_stored(
    pid: i32,
    threads: impl Iterator<Item = i32>,
    lines: &[Line],
) -> Result<(), ImageError> {
    let step = |source| ImageError::step("make room for registers", pid)(source);
    let trampolines = loaders::trampolines(pid, lines);
    let is_short = |of: &&Trampoline| (ROOM_BYTES_MIN..of.enough).contains(&room(pid, of));
    let short = Vec::from_iter(trampolines.iter().filter(is_short));
    if short.is_empty() {
        return Ok(());
    }
    for tid in threads {
        let is_inside = |rip| short.iter().any(|of| of.has_taken_room(rip));
        let doing = "let a thread save its registers";
        step_out(pid, tid, doing, is_inside, |_| None)?;
    }
    // Trampolines share variables, so each is checked again.
    let grow = |of: &Trampoline| ptrace::poke(pid, of.size_at, &of.enough.to_le_bytes());
    let mut short = short.into_iter().filter(is_short);
    short.try_for_each(grow).map_err(step)
}

/// Reads how many bytes a trampoline takes; 0: its variable is not mapped.
fn room(pid: i32, trampoline: &Trampoline) -> u64 {
    let mut bytes = 0u64;
    vm::read_exact(pid, trampoline.size_at, bytes.as_mut_bytes()).map_or(0, |()| bytes)
}

/// Whether the C library may be between asking the processor and storing the size. It does both before it sets the
/// thread pointer, with no system call between them.
fn may_be_measuring(pid: i32) -> io::Result<bool> {
    const SYSCALL: [u8; 2] = [0x0f, 0x05];
    let regs = ptrace::registers(pid)?;
    let mut next = [0; 2];
    Ok(regs.fs_base == 0
        && (regs.orig_rax as i64) < 0
        && vm::read_exact(pid, regs.rip, &mut next).is_ok()
        && next != SYSCALL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capture::maps;

    #[test]
    fn the_loader_of_this_program_takes_room_for_the_registers_of_this_processor() {
        let pid = std::process::id() as i32;
        let lines = maps::read(pid).unwrap();
        let found = loaders::trampolines(pid, &lines);
        assert!(found.len() >= 2, "one for XSAVE, one for XSAVEC: {found:?}");
        for trampoline in &found {
            let bytes = room(pid, trampoline);
            let plausible = ROOM_BYTES_MIN..=trampoline.enough;
            assert!(plausible.contains(&bytes), "{bytes}");
        }
        assert_eq!(loaders::trampolines(pid, &lines), found, "from the cache");
    }
}
