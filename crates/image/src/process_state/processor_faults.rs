//! Faults that a program has only because it runs on several processors. A tracer mends them, and the program gets no signal.
//!
//! Both kinds are general protection faults, which the kernel reports as SIGSEGV with the code `SI_KERNEL`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use sys::cpuid::{self, Answer};
use sys::ptrace::{self, Registers, SignalFields};
use sys::vm;

use super::compacted_area;

/// The instruction CPUID.
pub const CPUID: [u8; 2] = [0x0f, 0xa2];
/// What a host puts in its place: HLT, which faults, with a prefix that no program gives it.
pub const PATCHED_CPUID: [u8; 2] = [0x36, 0xf4];
/// Name of the memfds that hold code with such patches.
pub const PATCHED_NAME: &std::ffi::CStr = c"homenode-code";

/// Longest instruction, in bytes.
const INSTRUCTION_BYTES_MAX: usize = 15;

/// An instruction that has faulted.
#[derive(Debug, PartialEq, Eq)]
enum Instruction {
    /// With its length.
    Cpuid(u64),
    PatchedCpuid,
    /// `xrstor [rsp + distance]`, with which glibc ends a [trampoline](super::register_room).
    Restore(u64),
}

fn decode(code: &[u8]) -> Option<Instruction> {
    let is_prefix = |byte: &&u8| matches!(byte, 0x26 | 0x2e | 0x36 | 0x3e | 0x40..=0x4f | 0x64..=0x67 | 0xf2 | 0xf3);
    let prefixes = code.iter().take_while(is_prefix).count();
    match code {
        [0x0f, 0xae, 0x6c, 0x24, distance @ ..0x80, ..] => {
            Some(Instruction::Restore((*distance).into()))
        }
        _ if code.starts_with(&PATCHED_CPUID) => Some(Instruction::PatchedCpuid),
        _ if code[prefixes..].starts_with(&CPUID) => {
            Some(Instruction::Cpuid((prefixes + CPUID.len()) as u64))
        }
        _ => None,
    }
}

/// Mends the fault for which thread `tid` is about to receive SIGSEGV. Returns `false` if that is the program's own.
///
/// `answer` is given the thread's registers at a CPUID. `faults`: the tracer, and not the program, has made CPUID fault.
///
/// # Errors
/// The thread has ended.
pub fn mend(tid: i32, faults: bool, answer: impl FnOnce(&Registers) -> Answer) -> io::Result<bool> {
    if ptrace::signal_info(tid)?.code() != libc::SI_KERNEL {
        return Ok(false);
    }
    let mut regs = ptrace::registers(tid)?;
    let mut code = [0; INSTRUCTION_BYTES_MAX];
    // Only the second way reads code that may be executed but not read.
    let read = (vm::read(tid, regs.rip, &mut code)
        .ok()
        .filter(|bytes| *bytes > 0))
    .or_else(|| {
        File::open(format!("/proc/{tid}/mem"))
            .ok()?
            .read_at(&mut code, regs.rip)
            .ok()
    });
    let length = match decode(&code[..read.unwrap_or(0)]) {
        Some(Instruction::Cpuid(length)) if faults => length,
        Some(Instruction::PatchedCpuid) => PATCHED_CPUID.len() as u64,
        Some(Instruction::Restore(distance)) => {
            let area = regs.rsp.wrapping_add(distance);
            return Ok(compacted_area::fit(tid, area, cpuid::enabled_components()));
        }
        _ => return Ok(false),
    };
    [regs.rax, regs.rbx, regs.rcx, regs.rdx] = answer(&regs).map(u64::from);
    regs.rip += length;
    ptrace::set_registers(tid, &regs).map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn privileged_instructions_of_the_program_are_not_ours() {
        assert_eq!(decode(&[0x66, 0x0f, 0xa2]), Some(Instruction::Cpuid(3)));
        assert_eq!(decode(&PATCHED_CPUID), Some(Instruction::PatchedCpuid));
        for own in [&[0xf4][..], &[0x0f, 0x32], &[0x0f], &[0x66], &[]] {
            assert_eq!(decode(own), None);
        }
    }
}
