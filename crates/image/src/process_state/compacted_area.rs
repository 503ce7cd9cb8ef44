//! Registers that a thread has saved by XSAVEC on one processor, and restores on another.
//!
//! The header of the area lists all components that it has room for, used or not. XRSTOR faults if the processor lacks one of them.

use sys::vm;

use super::extended_registers::{HEADER, HEADER_END, word};

/// Marks the compacted form in XCOMP_BV, the second word of the header.
const COMPACTED: u64 = 1 << 63;
/// The components that glibc saves, with their sizes. All are multiples of 64, so none is padded.
const SIZES: [(u32, usize); 9] = [
    (2, 256),
    (3, 64),
    (4, 64),
    (5, 64),
    (6, 512),
    (7, 1024),
    (17, 64),
    (18, 8192),
    (19, 128),
];

/// Takes the components that are not `enabled` here out of the area at address `at` of thread `tid`. Returns whether there were
/// such, and none had data.
pub(super) fn fit(tid: i32, at: u64, enabled: u64) -> bool {
    let mut area = vec![0; HEADER_END + SIZES.iter().map(|(_, bytes)| bytes).sum::<usize>()];
    let read = vm::read(tid, at, &mut area).unwrap_or(0);
    within(&area[..read], enabled)
        .is_some_and(|new| vm::write(tid, at, &new).ok() == Some(new.len()))
}

fn within(area: &[u8], enabled: u64) -> Option<Vec<u8>> {
    let (in_use, listed) = (word(area, HEADER)?, word(area, HEADER + 8)?);
    let known = SIZES
        .iter()
        .fold(COMPACTED | 0b11, |all, (number, _)| all | 1 << number);
    let kept = listed & (enabled | COMPACTED);
    if listed & COMPACTED == 0 || listed & !known != 0 || kept == listed {
        return None;
    }
    let (head, mut rest) = area.split_at_checked(HEADER_END)?;
    let mut new = head.to_vec();
    // Behind the last component in use there may be no room, but other data of the stack.
    for (number, bytes) in SIZES
        .into_iter()
        .filter(|(n, _)| listed >> n & 1 == 1 && in_use >> n != 0)
    {
        let content = rest.split_off(..bytes)?;
        if kept >> number & 1 == 1 {
            new.extend(content);
        } else if in_use >> number & 1 == 1 && content.iter().any(|byte| *byte != 0) {
            return None;
        }
    }
    new[HEADER..HEADER + 8].copy_from_slice(&(in_use & kept).to_le_bytes());
    new[HEADER + 8..HEADER + 16].copy_from_slice(&kept.to_le_bytes());
    Some(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An area in which each component is filled with its number.
    fn area(in_use: u64, listed: u64) -> Vec<u8> {
        let mut area = vec![0; HEADER];
        area.extend(
            [in_use, listed | COMPACTED, 0, 0, 0, 0, 0, 0]
                .map(u64::to_le_bytes)
                .as_flattened(),
        );
        for (number, bytes) in SIZES.into_iter().filter(|(n, _)| listed >> n & 1 == 1) {
            area.extend(vec![number as u8; bytes]);
        }
        area
    }

    #[test]
    fn unused_components_go_and_the_others_close_up() {
        assert_eq!(within(&area(6, 0xe6), 7), Some(area(6, 6)));
        assert_eq!(within(&area(0xa6, 0xee), 0xe7), Some(area(0xa6, 0xe6)));
    }

    #[test]
    fn data_is_never_dropped_and_other_faults_remain() {
        assert_eq!(within(&area(0x86, 0xe6), 7), None);
        assert_eq!(within(&area(6, 6), 7), None);
        assert_eq!(within(&area(6, 0xe6)[..600], 7), None);
    }
}
