//! Where a thread that is within the vDSO will return to, by the vDSO's own call frame information.

use std::collections::HashMap;

use gimli::{
    BaseAddresses, CfaRule, EhFrame, LittleEndian, RegisterRule, UnwindContext, UnwindSection,
    X86_64,
};
use object::read::elf::ElfFile64;
use object::{Object, ObjectSection};
use sys::ptrace::Registers;

/// Functions of the vDSO call each other less deeply than this.
const DEPTH_MAX: usize = 8;

/// Returns the first address outside the vDSO to which a thread with these registers returns. The
/// vDSO, `elf`, is mapped at `start`; `read` reads a word of the thread's stack.
pub(super) fn way_out(
    elf: &[u8],
    start: u64,
    regs: &Registers,
    read: impl Fn(u64) -> Option<u64>,
) -> Option<u64> {
    let file = ElfFile64::<object::LittleEndian>::parse(elf).ok()?;
    let section = file.section_by_name(".eh_frame")?;
    let frames = EhFrame::new(section.data().ok()?, LittleEndian);
    let bases = BaseAddresses::default().set_eh_frame(start + section.address());
    let mut context = UnwindContext::new();
    let mut known = HashMap::from([(X86_64::RSP, regs.rsp), (X86_64::RBP, regs.rbp)]);
    let mut at = regs.rip;
    for _ in 0..DEPTH_MAX {
        let row = frames
            .unwind_info_for_address(&bases, &mut context, at, EhFrame::cie_from_offset)
            .ok()?;
        let CfaRule::RegisterAndOffset { register, offset } = row.cfa() else {
            return None;
        };
        let frame = known.get(register)?.checked_add_signed(*offset)?;
        for (register, rule) in row.registers() {
            let RegisterRule::Offset(offset) = rule else {
                return None;
            };
            known.insert(*register, read(frame.checked_add_signed(*offset)?)?);
        }
        known.insert(X86_64::RSP, frame);
        let caller = known.remove(&X86_64::RA)?;
        if !(start..start + elf.len() as u64).contains(&caller) {
            return Some(caller);
        }
        // The rules for a caller are those of its call instruction.
        at = caller - 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};
    use std::time::Duration;

    use sys::ptrace;

    use crate::capture::maps;
    use crate::process_state::step_out::step_out;
    use crate::process_state::vdso::{VDSO, way_out};

    /// Each step takes so long that a tick passes in every turn of the loop that reads the clock.
    #[test]
    fn a_slow_tracer_gets_a_thread_out_of_the_vdso() {
        let script = "import time\nprint(flush=True)\nfor _ in range(10**9): time.monotonic()";
        let mut python = Command::new("python3");
        let mut child = python
            .args(["-c", script])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let pid = child.id() as i32;
        let lines = maps::read(pid).unwrap();
        let vdso = lines.iter().find(|line| line.name == VDSO).unwrap();
        let is_inside = |rip| (vdso.start..vdso.end).contains(&rip);
        ptrace::seize(pid, ptrace::options::EXITKILL).unwrap();
        ptrace::interrupt(pid).unwrap();
        ptrace::await_stop(pid).unwrap();
        for _ in 0..3 {
            while !is_inside(ptrace::registers(pid).unwrap().rip) {
                ptrace::step(pid).unwrap();
                ptrace::await_stop(pid).unwrap();
            }
            let caller = way_out(pid, &lines, &ptrace::registers(pid).unwrap());
            let slowly = |rip| {
                std::thread::sleep(Duration::from_millis(2));
                is_inside(rip)
            };
            let stepped = step_out(pid, pid, "test", slowly, |regs| way_out(pid, &lines, regs));
            assert!(!stepped.unwrap().is_inside);
            assert_eq!(Some(ptrace::registers(pid).unwrap().rip), caller);
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
