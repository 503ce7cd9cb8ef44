//! Finds glibc's trampolines in a process. They are in its loader, or in a static program: in an ELF file that needs
//! no other. Names do not tell, since a host maps copies.

use std::collections::BTreeMap;
use std::sync::Mutex;

use object::LittleEndian;
use object::elf::{DT_NEEDED, FileHeader64, PT_DYNAMIC, PT_LOAD};
use object::read::elf::{FileHeader, ProgramHeader};
use sys::thread::lock;
use sys::vm;
use zerocopy::IntoBytes;

use super::trampoline::{self, Trampoline};
use crate::capture::maps::Line;
use crate::process_state::processor_faults::PATCHED_NAME;

/// Bytes at the start of a file that hold its program headers and its build id.
const HEADER_BYTES: usize = 4096;
/// Bytes of code that are read at a time.
const CHUNK_BYTES: usize = 1 << 18;
/// Most trampolines of one mapping; glibc has four.
const TRAMPOLINES_MAX: usize = 16;
/// Most mappings whose trampolines are cached.
const CACHED_MAX: usize = 1024;

/// Returns the trampolines of stopped process `pid`, which has these mappings.
pub(super) fn trampolines(pid: i32, lines: &[Line]) -> Vec<Trampoline> {
    let (mut found, mut first) = (Vec::new(), None);
    for line in lines.iter().filter(|line| line.inode != 0 && !line.shared) {
        let is_patched_part =
            line.offset != 0 && line.name.contains(&*PATCHED_NAME.to_string_lossy());
        // Two segments can begin in the first page of a file.
        let is_same_file = |first: &&Line| first.mapped() == line.mapped() || is_patched_part;
        first = (first.filter(is_same_file)).or((line.offset == 0).then_some(line));
        if let Some(first) = first.filter(|_| line.prot & libc::PROT_EXEC != 0) {
            let own = of_mapping(pid, first.start, line).unwrap_or_default();
            found.extend(own.iter().map(|of| of.moved_by(line.start)));
        }
    }
    found
}

/// Returns the trampolines in a mapping of `code`, counted from its start. Its file begins at `base`.
fn of_mapping(pid: i32, base: u64, code: &Line) -> Option<Vec<Trampoline>> {
    /// A static program may have many megabytes of code, and a build starts it often.
    static CACHE: Mutex<BTreeMap<[u8; 32], Vec<Trampoline>>> = Mutex::new(BTreeMap::new());
    let mut header = [0; HEADER_BYTES];
    vm::read_exact(pid, base, &mut header).ok()?;
    if needs_libraries(pid, base, &header)? {
        return None;
    }
    // The header too, because numbers of inodes are reused.
    let part = [code.inode, code.offset, code.end - code.start];
    let key = *blake3::hash(&[&header, part.as_bytes()].concat()).as_bytes();
    if let Some(cached) = lock(&CACHE).get(&key) {
        return Some(cached.clone());
    }
    let (found, is_original) = search(pid, code)?;
    let mut cache = lock(&CACHE);
    if cache.len() >= CACHED_MAX {
        cache.clear();
    }
    if is_original {
        cache.insert(key, found.clone());
    }
    Some(found)
}

/// Whether the file with this `header`, which is mapped at `base`, names a library. `None`: it is no ELF file.
fn needs_libraries(pid: i32, base: u64, header: &[u8]) -> Option<bool> {
    let file = FileHeader64::<LittleEndian>::parse(header).ok()?;
    let segments = file.program_headers(LittleEndian, header).ok()?;
    let segment = |kind| segments.iter().find(|of| of.p_type(LittleEndian) == kind);
    let Some(dynamic) = segment(PT_DYNAMIC) else {
        return Some(false);
    };
    let bias = base.wrapping_sub(segment(PT_LOAD)?.p_vaddr(LittleEndian));
    // Linkers put the libraries first, or nearly so.
    let mut entries = vec![[0u64; 2]; dynamic.p_memsz(LittleEndian).min(1024) as usize / 16];
    let at = bias.wrapping_add(dynamic.p_vaddr(LittleEndian));
    let is_read = vm::read_exact(pid, at, entries.as_mut_bytes()).is_ok();
    Some(is_read && entries.iter().any(|[tag, _]| *tag == u64::from(DT_NEEDED)))
}

/// Searches a mapping of `code`. The result is true if no trampoline has been rewritten, and so holds for other processes.
fn search(pid: i32, code: &Line) -> Option<(Vec<Trampoline>, bool)> {
    let (mut found, mut is_original) = (Vec::new(), true);
    let mut buffer = vec![0; CHUNK_BYTES + trampoline::BYTES_MAX];
    for at in (code.start..code.end).step_by(CHUNK_BYTES) {
        let bytes = buffer.len().min((code.end - at) as usize);
        let chunk = &mut buffer[..bytes];
        vm::read_exact(pid, at, chunk).ok()?;
        is_original &= !Trampoline::is_any_rewritten(chunk);
        let own = Trampoline::all_in(chunk).filter(|of| of.start < CHUNK_BYTES as u64);
        found.extend(own.map(|of| of.moved_by(at - code.start)));
        found.truncate(TRAMPOLINES_MAX);
    }
    Some((found, is_original))
}
