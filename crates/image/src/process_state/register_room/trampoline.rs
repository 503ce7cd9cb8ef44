//! Recognises the code with which glibc saves the extended registers on the stack. Pure.
//!
//! ```text
//!   sub     rsp, [rip + size]
//!   ...
//!   mov     eax, components
//!   xor     edx, edx
//!   ...
//!   xsavec  [rsp + 64]           or xsave
//! ```

use memchr::memmem;

use crate::process_state::extended_registers::TILES;

/// `sub rsp, [rip + distance]`, without the distance.
const TAKE_VARIABLE: [u8; 3] = [0x48, 0x2b, 0x25];
/// `sub rsp, constant`, without the constant.
const TAKE_CONSTANT: [u8; 3] = [0x48, 0x81, 0xec];
/// Length of either instruction.
const TAKE_BYTES: usize = 7;
/// `xsave [rsp + distance]` and `xsavec [rsp + distance]`, without the distance.
const SAVES: [&[u8]; 2] = [&[0x0f, 0xae, 0x64, 0x24], &[0x0f, 0xc7, 0x64, 0x24]];
/// Most bytes from the first of these instructions to the end of the last.
pub(super) const BYTES_MAX: usize = 256;

/// End of the registers of AVX-512 in the largest layout of XSAVE. Those of APX lie before it.
const VECTORS_END: u64 = 2688;
/// End of the tiles of AMX in that layout.
const TILES_END: u64 = 11008;
/// Room for glibc's own words. A multiple of 64, like the two above, so that the stack stays aligned.
const SPARE_BYTES: u64 = 192;

/// Code that takes room on the stack and saves registers there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trampoline {
    /// Address of the instruction that takes the room.
    pub(super) start: u64,
    /// Address of the instruction that fills it.
    save: u64,
    /// Address of the variable that holds its size.
    pub(super) size_at: u64,
    /// Size that suffices on every processor, in bytes.
    pub(super) enough: u64,
}

impl Trampoline {
    /// Finds the trampolines in `code`. Their addresses count from its start.
    pub(super) fn all_in(code: &[u8]) -> impl Iterator<Item = Trampoline> {
        memmem::find_iter(code, &TAKE_VARIABLE)
            .filter_map(|start| Some(Trampoline::parse(&code[start..])?.moved_by(start as u64)))
    }

    /// Whether `code` has a trampoline that is [`taking_enough`](Self::taking_enough) already.
    pub(super) fn is_any_rewritten(code: &[u8]) -> bool {
        [VECTORS_END, TILES_END].into_iter().any(|end| {
            memmem::find_iter(code, &taking(end + SPARE_BYTES))
                .any(|start| Trampoline::parse(&code[start..]).is_some())
        })
    }

    /// Reads the trampoline whose first instruction `code` begins with.
    fn parse(code: &[u8]) -> Option<Trampoline> {
        let code = code.get(TAKE_VARIABLE.len()..code.len().min(BYTES_MAX))?;
        let (distance, rest) = code.split_first_chunk()?;
        let save = rest.windows(4).position(|bytes| SAVES.contains(&bytes))?;
        let components = rest[..save].windows(7).find_map(|bytes| match *bytes {
            [0xb8, a, b, c, d, 0x31, 0xd2] => Some(u32::from_le_bytes([a, b, c, d])),
            _ => None,
        });
        let has_tiles = components.is_none_or(|set| set >> TILES & 1 == 1);
        Some(Trampoline {
            start: 0,
            save: (TAKE_BYTES + save) as u64,
            size_at: (TAKE_BYTES as u64).wrapping_add_signed(i32::from_le_bytes(*distance).into()),
            enough: SPARE_BYTES + if has_tiles { TILES_END } else { VECTORS_END },
        })
    }

    /// Returns the same trampoline at an address that is `bytes` higher.
    pub(super) fn moved_by(self, bytes: u64) -> Trampoline {
        Trampoline {
            start: self.start.wrapping_add(bytes),
            save: self.save.wrapping_add(bytes),
            size_at: self.size_at.wrapping_add(bytes),
            ..self
        }
    }

    /// Whether a thread at this instruction has taken the room, and not filled it yet.
    pub(super) fn has_taken_room(&self, rip: u64) -> bool {
        self.start < rip && rip <= self.save
    }

    /// Returns a replacement for the first instruction that ignores the variable.
    pub(super) fn taking_enough(&self) -> Vec<u8> {
        taking(self.enough)
    }
}

/// Encodes `sub rsp, bytes`.
fn taking(bytes: u64) -> Vec<u8> {
    [&TAKE_CONSTANT[..], &(bytes as u32).to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(parts: &[&[u8]]) -> Vec<Trampoline> {
        Trampoline::all_in(&parts.concat()).collect()
    }

    #[test]
    fn each_trampoline_has_its_variable_and_room_for_what_it_saves() {
        let binder = [0x10, 0, 0, 0, 0xb8, 0xee, 0, 0x08, 0, 0x31, 0xd2];
        let of_tls = [0x40, 0, 0, 0, 0xb8, 0xef, 0, 0x0e, 0, 0x31, 0xd2];
        let take = &TAKE_VARIABLE;
        let both = found(&[take, &binder, SAVES[0], take, &of_tls, SAVES[1]]);
        let facts = Vec::from_iter(both.iter().map(|of| (of.start, of.size_at, of.enough)));
        assert_eq!(facts, [(0, 0x17, 2880), (18, 18 + 0x47, 11200)]);
        let inside = [0, 7, 14, 15].map(|rip| both[0].has_taken_room(rip));
        assert_eq!(inside, [false, true, true, false]);
        let rewritten = [&both[0].taking_enough(), SAVES[0]].concat();
        assert!(Trampoline::is_any_rewritten(&rewritten));
        assert!(!Trampoline::is_any_rewritten(&both[0].taking_enough()));
    }

    #[test]
    fn other_code_is_none() {
        assert_eq!(found(&[&[0x90; 1000]]), []);
        assert_eq!(found(&[&TAKE_VARIABLE]), []);
        assert_eq!(found(&[&TAKE_VARIABLE, &[0; BYTES_MAX], SAVES[0]]), []);
    }
}
