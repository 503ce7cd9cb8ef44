//! Room on the stack where the C library saves registers.
//!
//! The loader of glibc looks up many functions when they are first called (ld.so(8), `LD_BIND_NOW`), and
//! saves the extended registers meanwhile. It has asked the processor how much room that takes when the
//! program started. But the instruction XSAVE fills more room on a processor that has further registers, used
//! or not, and so would overwrite the stack. XSAVEC, which the loader prefers, does not; it is missing
//! in processors before 2015.

use std::ops::Range;

use sys::{processor, ptrace, vm};
use zerocopy::IntoBytes;

use crate::ImageError;
use crate::capture::maps::Line;
use crate::process_state::step_out::step_out;

/// `sub rsp, [rip + distance]`, without the distance.
const TAKE_ROOM: &[u8] = &[0x48, 0x2b, 0x25];
/// `xsave [rsp + distance]`, without the distance.
const XSAVE: &[u8] = &[0x0f, 0xae, 0x64, 0x24];
/// Most bytes between the two.
const BETWEEN_MAX: usize = 256;
/// Room for all registers that the loader saves, on every processor: up to the end of AVX-512 in the layout
/// of XSAVE, and some words of the loader.
const ENOUGH: u64 = 2688 + 192;
/// Room that processors before 2015 need: what is outside is no such number.
const PLAUSIBLE: Range<u64> = 576..ENOUGH;

/// How a loader takes room for registers.
#[derive(Debug, PartialEq, Eq)]
struct Saving {
    /// Addresses of its code between asking for the room and filling it.
    code: Range<u64>,
    /// Address where it keeps how many bytes that takes.
    bytes_at: u64,
}

/// Makes the room sufficient for all processors in process `pid`, whose `threads` are stopped.
///
/// # Errors
/// A thread has ended.
pub(crate) fn enlarge(
    pid: i32,
    threads: impl Iterator<Item = i32>,
    lines: &[Line],
) -> Result<(), ImageError> {
    if processor::has_xsavec() {
        return Ok(());
    }
    let Some(saving) = of_loader(pid, lines) else {
        return Ok(());
    };
    let mut bytes = 0u64;
    if vm::read_exact(pid, saving.bytes_at, bytes.as_mut_bytes()).is_err()
        || !PLAUSIBLE.contains(&bytes)
    {
        return Ok(());
    }
    for tid in threads {
        let doing = "let a thread save its registers";
        step_out(pid, tid, doing, |rip| saving.code.contains(&rip), |_| None)?;
    }
    ptrace::poke(pid, saving.bytes_at, &ENOUGH.to_le_bytes())
        .map_err(ImageError::step("make room for registers", pid))
}

/// Finds the loader of process `pid`, and how it takes room. `None`: it is another C library's, or the
/// program is static.
fn of_loader(pid: i32, lines: &[Line]) -> Option<Saving> {
    let is_loader = |line: &&Line| {
        let name = line.name.rsplit('/').next().unwrap_or_default();
        // A host maps copies of files that it does not have itself.
        let is_named = name.starts_with("ld") || line.name.starts_with("/memfd:homenode-file");
        line.inode != 0 && line.prot & libc::PROT_EXEC != 0 && is_named
    };
    lines.iter().filter(is_loader).find_map(|line| {
        let mut code = vec![0; (line.end - line.start).min(1 << 20) as usize];
        vm::read(pid, line.start, &mut code).ok()?;
        saving(&code, line.start)
    })
}

/// Finds how code that lies at this address takes room.
fn saving(code: &[u8], at: u64) -> Option<Saving> {
    let starts = code.windows(TAKE_ROOM.len()).enumerate();
    let starts = starts.filter(|(_, bytes)| *bytes == TAKE_ROOM);
    starts.map(|(start, _)| start).find_map(|start| {
        let distance = code.get(start + TAKE_ROOM.len()..)?.first_chunk::<4>()?;
        let next = start + TAKE_ROOM.len() + 4;
        let following = &code[next..code.len().min(next + BETWEEN_MAX)];
        let length = following
            .windows(XSAVE.len())
            .position(|bytes| bytes == XSAVE)?;
        Some(Saving {
            // At its first instruction the room is not taken yet, at the last one not filled.
            code: at + next as u64..at + (next + length) as u64 + 1,
            bytes_at: (at + next as u64).wrapping_add_signed(i32::from_le_bytes(*distance).into()),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capture::maps;

    #[test]
    fn the_loader_of_this_program_takes_room_for_the_registers_of_this_processor() {
        let pid = std::process::id() as i32;
        let lines = maps::read(pid).unwrap();
        let saving = of_loader(pid, &lines).expect("glibc");
        let mut bytes = [0; 8];
        vm::read(pid, saving.bytes_at, &mut bytes).unwrap();
        let bytes = u64::from_le_bytes(bytes);
        assert!((576..=ENOUGH).contains(&bytes), "{bytes}");
        let inside = saving.code.end - saving.code.start;
        assert!((10..BETWEEN_MAX as u64).contains(&inside), "{saving:x?}");
    }

    #[test]
    fn other_code_takes_none() {
        assert_eq!(saving(&[0x90; 1000], 0x1000), None);
        assert_eq!(saving(TAKE_ROOM, 0x1000), None);
        let far = [TAKE_ROOM, &[0; 4 + BETWEEN_MAX], XSAVE].concat();
        assert_eq!(saving(&far, 0x1000), None);
        let near = [TAKE_ROOM, &[0x10, 0, 0, 0, 0x90], XSAVE].concat();
        let expected = Saving {
            code: 0x1007..0x1009,
            bytes_at: 0x1017,
        };
        assert_eq!(saving(&near, 0x1000), Some(expected));
    }
}
