//! The instruction CPUID: all that a processor answers, and whether the kernel can make it fault.
#![allow(unsafe_code, reason = "XGETBV, and a probe with a signal handler")]

use std::arch::x86_64::{__cpuid_count, _xgetbv};

/// Code of arch_prctl(2) that tells whether the calling thread may execute CPUID.
pub const ARCH_GET_CPUID: u64 = 0x1011;
/// The code that sets it. Threads and children inherit the setting; an execve resets it.
pub const ARCH_SET_CPUID: u64 = 0x1012;

/// EAX, EBX, ECX and EDX.
pub type Answer = [u32; 4];

/// A leaf, its subleaf, and their answer.
pub type Leaf = (u32, u32, Answer);

/// The first leaves of the processor, of a hypervisor, and of the extended ones. Each names the last of its range.
const RANGES: [u32; 3] = [0, 0x4000_0000, 0x8000_0000];
/// Most leaves of a range that are recorded; today's processors have about 40.
const RANGE_MAX: u32 = 0x80;
/// A leaf outside all ranges. Its answer stands for that of every other such leaf.
const INVALID: u32 = 0x3fff_ffff;

/// Returns how many subleaves of `leaf` are recorded; 1: it ignores ECX.
fn subleaves(leaf: u32) -> u32 {
    match leaf {
        0xd => 32,
        0x18 => 16,
        4 | 7 | 0xb | 0xf | 0x10 | 0x12 | 0x14 | 0x17 | 0x1b | 0x1d..=0x20 | 0x23 | 0x24 => 6,
        0x8000_001d | 0x8000_0020 | 0x8000_0026 => 6,
        _ => 1,
    }
}

/// Returns the subleaf that a question for `leaf` means by this value of ECX.
pub fn subleaf(leaf: u32, ecx: u32) -> u32 {
    if subleaves(leaf) > 1 { ecx } else { 0 }
}

/// Executes CPUID on the CPU of the calling thread.
pub fn execute(leaf: u32, subleaf: u32) -> Answer {
    let told = __cpuid_count(leaf, subleaf);
    [told.eax, told.ebx, told.ecx, told.edx]
}

/// Records the answers of this processor. Further subleaves that are all zeros are left out.
pub fn record() -> Vec<Leaf> {
    let leaves = RANGES.into_iter().flat_map(|first| {
        let last = execute(first, 0)[0];
        (first..=last).take_while(move |_| last - first < RANGE_MAX)
    });
    let asked = |leaf| (0..subleaves(leaf)).map(move |sub| (leaf, sub, execute(leaf, sub)));
    let all = leaves.chain([INVALID]).flat_map(asked);
    all.filter(|(_, sub, answer)| *sub == 0 || *answer != [0; 4])
        .collect()
}

/// Returns the answer for a leaf that a processor has, from its [`record`].
pub fn find(leaves: &[Leaf], leaf: u32, subleaf: u32) -> Option<Answer> {
    let of = |sub| leaves.iter().find(|of| (of.0, of.1) == (leaf, sub));
    of(subleaf).map(|of| of.2).or(of(0).map(|_| [0; 4]))
}

/// As [`find`], for any leaf.
pub fn replay(leaves: &[Leaf], leaf: u32, subleaf: u32) -> Answer {
    let found = find(leaves, leaf, subleaf).or_else(|| find(leaves, INVALID, 0));
    found.unwrap_or_default()
}

/// Returns XCR0: a bit for each component of XSAVE that the kernel has enabled.
pub fn enabled_components() -> u64 {
    if !crate::processor::has_xsave() {
        return 0;
    }
    // SAFETY: OSXSAVE says that the instruction exists and may be used.
    unsafe { _xgetbv(0) }
}

/// Whether [`ARCH_SET_CPUID`] works. Some hypervisors only pretend, so this provokes a fault in a child.
pub fn can_fault() -> bool {
    extern "C" fn faulted(_: i32) {
        crate::process::exit_now(0);
    }
    crate::process::succeeds_apart(|| {
        // SAFETY: the handler only ends the process.
        unsafe { libc::signal(libc::SIGSEGV, faulted as *const () as usize) };
        // SAFETY: no pointers are passed.
        unsafe { libc::syscall(libc::SYS_arch_prctl, ARCH_SET_CPUID, 0) };
        std::hint::black_box(execute(0, 0));
        false
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_answers_as_the_processor_does() {
        let leaves = record();
        for (leaf, ecx) in [(0, 77), (7, 0), (7, 40), (0xd, 2), (0x8000_0002, 5)] {
            let replayed = replay(&leaves, leaf, subleaf(leaf, ecx));
            assert_eq!(replayed, execute(leaf, ecx), "{leaf:#x}.{ecx}");
        }
        assert_eq!(find(&leaves, 0x1234, 0), None);
    }
}
