//! Finds the system calls of glibc in a file, and makes the changes that lead them to the table.
//!
//! A *site* is the instruction right before `syscall`, if that loads a constant: mostly the number of the call. It
//! becomes a jump of the same length to an *island* in the unused rest of the last page of code. The island loads the
//! constant and jumps to the table. The site of read(2) has two bytes, so it first jumps to padding nearby. No
//! instruction moves, and the `syscall` stays.

use image::schema::PAGE_BYTES;
use memchr::memmem;
use object::LittleEndian;
use object::elf::{FileHeader64, PF_X, PT_LOAD};
use object::read::elf::{FileHeader, ProgramHeader};
use sys::lookup_stub::{CALLS, TABLE};
use sys::ptrace::Registers;
use sys::vm;

const PAGE: usize = PAGE_BYTES as usize;
pub(super) const SYSCALL: [u8; 2] = [0x0f, 0x05];
const LOAD_EAX: u8 = 0xb8;
const LOAD_EDI: u8 = 0xbf;
/// `xor eax, eax; syscall`.
const READ: [u8; 4] = [0x31, 0xc0, 0x0f, 0x05];
const JUMP: u8 = 0xe9;
const JUMP_BYTES: usize = 5;
/// Length and alignment of an island.
const ISLAND_BYTES: usize = 32;
/// Offset in an island from which it counts the distance to its `syscall`.
const COUNTED_FROM: usize = 12;
/// How glibc tests the result of a call. With the site and `syscall` these are too many bytes to occur by chance. They
/// also keep Go out, whose stacks have no room below their pointer.
const TESTS: [&[u8]; 3] = [
    &[0x48, 0x3d, 0x00, 0xf0, 0xff, 0xff], // cmp rax, -4096
    &[0x3d, 0x00, 0xf0, 0xff, 0xff],       // cmp eax, -4096
    &[0x48, 0x3d, 0x01, 0xf0, 0xff, 0xff, 0x73, 0x01, 0xc3], // cmp rax, -4095; jae; ret
];

/// Bytes that replace others.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Patch {
    /// Offset in the file.
    pub(super) offset: usize,
    pub(super) old: Vec<u8>,
    pub(super) new: Vec<u8>,
}

impl Patch {
    pub(super) fn is_island(&self) -> bool {
        self.new.len() > JUMP_BYTES
    }
}

/// Offsets in a file.
#[derive(Debug, PartialEq, Eq)]
struct Site {
    /// An instruction with the same effect.
    load: [u8; JUMP_BYTES],
    start: usize,
    /// Where the jump to the island goes: at the start, or into padding.
    jump: usize,
    syscall: usize,
}

/// Returns the changes to an ELF file: as many as there is room for islands.
pub(super) fn patches(file: &[u8]) -> Option<Vec<Patch>> {
    let headers = FileHeader64::<LittleEndian>::parse(file)
        .ok()?
        .program_headers(LittleEndian, file)
        .ok()?;
    let mut loaded = headers
        .iter()
        .filter(|header| header.p_type(LittleEndian) == PT_LOAD);
    let code = loaded.find(|header| header.p_flags(LittleEndian) & PF_X != 0)?;
    let (start, code) = (
        code.p_offset(LittleEndian) as usize,
        code.data(LittleEndian, file).ok()?,
    );
    let end = start
        .checked_add(code.len())
        .filter(|end| *end <= file.len())?;
    let unused_end = loaded
        .map(|next| next.p_offset(LittleEndian) as usize)
        .fold(end.next_multiple_of(PAGE), usize::min);
    let islands =
        (end.div_ceil(ISLAND_BYTES)..unused_end / ISLAND_BYTES).map(|index| index * ISLAND_BYTES);
    let sites =
        memmem::find_iter(code, &SYSCALL).filter_map(|found| site(&file[..end], start + found));
    let mut all = Vec::new();
    for (site, at) in sites.zip(islands) {
        let mut put = |offset: usize, new: Vec<u8>| {
            let old = file.get(offset..offset + new.len())?.to_vec();
            all.push(Patch { offset, old, new });
            Some(())
        };
        let distance = (at - site.jump - JUMP_BYTES) as i32;
        put(
            at,
            island(site.load, -((at + COUNTED_FROM - site.syscall) as i32)),
        )?;
        put(site.jump, [&[JUMP][..], &distance.to_le_bytes()].concat())?;
        if site.jump != site.start {
            put(site.start, vec![0xeb, (site.jump - site.syscall) as u8])?;
        }
    }
    Some(all).filter(|all| !all.is_empty())
}

/// Returns the site of the instruction at offset `syscall`, if that can be changed.
fn site(file: &[u8], syscall: usize) -> Option<Site> {
    let (before, rest) = file.split_at(syscall);
    TESTS
        .iter()
        .find(|test| rest[SYSCALL.len()..].starts_with(test))?;
    let whole = || {
        let start = syscall - JUMP_BYTES;
        Some(Site {
            load: *before.last_chunk()?,
            start,
            jump: start,
            syscall,
        })
    };
    let site = match *before {
        [.., LOAD_EAX, low, high, 0, 0]
            if CALLS.contains(&u16::from_le_bytes([low, high]).into()) =>
        {
            whole()?
        }
        // mov eax, SYS_openat; mov rsi, rdi; mov edi, AT_FDCWD
        [
            ..,
            LOAD_EAX,
            1,
            1,
            0,
            0,
            0x48,
            0x89,
            0xfe,
            LOAD_EDI,
            0x9c,
            0xff,
            0xff,
            0xff,
        ] => whole()?,
        // xor eax, eax. With a prefix before it, it would clear another register.
        [.., prefix, 0x31, 0xc0] if prefix & 0xf0 != 0x40 => Site {
            load: [LOAD_EAX, 0, 0, 0, 0],
            start: syscall - 2,
            jump: syscall + padding(rest)?,
            syscall,
        },
        _ => return None,
    };
    // Each page is either the program's own or the file's.
    (site.start / PAGE == (site.jump + JUMP_BYTES - 1) / PAGE).then_some(site)
}

/// Returns the offset in `code`, which begins with a `syscall`, of a long no-op that is never executed. Only two forms
/// of `ret` before it are trusted: its one byte also ends other instructions. What follows the next read is left to that.
fn padding(code: &[u8]) -> Option<usize> {
    let mut near = (SYSCALL.len()..code.len().min(i8::MAX as usize))
        .take_while(|at| !code[*at..].starts_with(&READ));
    near.find(|at| {
        let (before, rest) = code.split_at(*at);
        // The test of the result and ja, or mov rax, -1.
        let has_returned = matches!(
            before,
            [.., 0xf0, 0xff, 0xff, 0x77, _, 0xc3] | [.., 0xc7, 0xc0, 0xff, 0xff, 0xff, 0xff, 0xc3]
        );
        let prefixes = rest
            .iter()
            .take_while(|byte| matches!(byte, 0x66 | 0x2e))
            .count();
        has_returned && matches!(rest[prefixes..], [0x0f, 0x1f, 0x44 | 0x80 | 0x84, 0, 0, ..])
    })
}

/// `load; lea rcx, [rip + distance]; mov r11, table; jmp r11`.
fn island(load: [u8; JUMP_BYTES], distance: i32) -> Vec<u8> {
    [
        &load[..],
        &[0x48, 0x8d, 0x0d],
        &distance.to_le_bytes(),
        &[0x49, 0xbb],
        &TABLE.start.to_le_bytes(),
        &[0x41, 0xff, 0xe3],
    ]
    .concat()
}

/// Gives `regs` the values that the island loads, if thread `outer` is in one or at the jump to one.
pub(super) fn finish_island(outer: i32, regs: &mut Registers) -> Option<()> {
    let (mut address, mut jump) = (regs.rip, [0; JUMP_BYTES]);
    vm::read(outer, address, &mut jump).ok()?;
    if let [JUMP, distance @ ..] = jump {
        address =
            (address + JUMP_BYTES as u64).wrapping_add_signed(i32::from_le_bytes(distance).into());
    }
    let (start, mut code) = (address - address % ISLAND_BYTES as u64, [0; ISLAND_BYTES]);
    vm::read(outer, start, &mut code).ok()?;
    let load @ [kind, constant @ ..]: [u8; JUMP_BYTES] = *code.first_chunk()?;
    let distance = i32::from_le_bytes(*code[..COUNTED_FROM].last_chunk()?);
    code.starts_with(&island(load, distance)).then_some(())?;
    let register = if kind == LOAD_EDI {
        &mut regs.rdi
    } else {
        &mut regs.rax
    };
    *register = u32::from_le_bytes(constant).into();
    regs.rcx = (start + COUNTED_FROM as u64).wrapping_add_signed(distance.into());
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jump(before: &[u8], behind: &[&[u8]]) -> Option<usize> {
        site(&[before, &SYSCALL, &behind.concat()].concat(), before.len()).map(|site| site.jump)
    }

    #[test]
    fn only_the_forms_of_glibc_are_sites() {
        let (close, read, padding) = (
            [0xb8, 3, 0, 0, 0],
            [0x90, 0x31, 0xc0],
            [0x0f, 0x1f, 0x44, 0, 0],
        );
        assert_eq!(jump(&close, &[TESTS[0]]), Some(0));
        assert_eq!(jump(&close, &[&[0xc3]]), None);
        assert_eq!(jump(&[0xb8, 57, 0, 0, 0], &[TESTS[0]]), None);
        assert_eq!(
            jump(&read, &[TESTS[0], &[0x77, 9, 0xc3], &padding]),
            Some(14)
        );
        // xor r8d, r8d
        assert_eq!(
            jump(&[0x45, 0x31, 0xc0], &[TESTS[0], &[0x77, 9, 0xc3], &padding]),
            None
        );
        // mov ebx, eax, which runs into the padding
        assert_eq!(jump(&read, &[TESTS[0], &[0x89, 0xc3], &padding]), None);
    }

    #[test]
    fn damaged_headers_never_put_a_patch_outside_of_the_file() {
        let mut file = std::fs::read("/lib64/ld-linux-x86-64.so.2").expect("the loader of glibc");
        for at in (0..300).step_by(3) {
            file[at] ^= 0xff;
            let all = patches(&file).unwrap_or_default();
            assert!(
                all.iter()
                    .all(|patch| patch.offset + patch.new.len() <= file.len())
            );
            file[at] ^= 0xff;
        }
    }
}
