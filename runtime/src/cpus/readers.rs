//! Finds out whether the code in a file may ask on which CPU it runs.
//!
//! No trap shows that: the number is in the vDSO and in the area of rseq(2). In doubt a file counts as a reader, which
//! costs its process only some CPUs.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;

use iced_x86::{Code, Decoder, DecoderOptions, FlowControl};
use memchr::memmem;
use object::read::elf::ElfFile64;
use object::{
    LittleEndian, Object, ObjectSegment, ObjectSymbol, ObjectSymbolTable, ReadCache, ReadRef,
    RelocationTarget,
};

type Elf<'a> = ElfFile64<'a, LittleEndian, &'a ReadCache<File>>;

/// Parts of names, as an import, an argument of dlsym(3) or a section has them. Each static program with glibc has the
/// first. Code that asks the processor itself, by RDPID or RDTSCP, mostly has one of them, too.
const NAMES: [&[u8]; 3] = [b"getcpu\0", b"__rseq_", b"cpu/possible"];
/// `mov edi, SYS_getcpu` and `mov eax, SYS_getcpu`.
const LOADS: [&[u8]; 2] = [b"\xbf\x35\x01\0\0", b"\xb8\x35\x01\0\0"];
/// Most instructions between such a load and its system call.
const STEPS_MAX: usize = 32;
/// Most loads of a file that are followed.
const LOADS_MAX: usize = 4096;
/// Symbols of the C library and of its loader. These have all the names, but only on behalf of others.
const OF_LIBC: [&[u8]; 2] = [b"__libc_start_main", b"_rtld_global"];
const CHUNK_BYTES: u64 = 256 << 10;
/// More than the longest name, and than the longest instruction.
const OVERLAP_BYTES: usize = 16;

/// Whether the code in `file` may ask for the number of its CPU.
pub(super) fn is_reader(file: &File) -> io::Result<bool> {
    // Guests share the offset of `file`.
    let open = || File::open(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let content = ReadCache::new(open()?);
    let elf = Elf::parse(&content).ok();
    let is_asked = match search(open()?)? {
        Found::Name => true,
        Found::Loads(loads) => loads.into_iter().any(|offset| {
            let makes_call = elf.as_ref().and_then(|elf| makes_call(elf, offset));
            makes_call == Some(true)
        }),
    };
    Ok(is_asked && !elf.is_some_and(|elf| is_libc(&elf)))
}

enum Found {
    Name,
    /// Offsets of what may be [`LOADS`].
    Loads(Vec<u64>),
}

fn search(mut file: impl Read) -> io::Result<Found> {
    let (mut chunk, mut start, mut loads) = (Vec::new(), 0, Vec::new());
    while file.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
        let found = LOADS
            .iter()
            .flat_map(|load| memmem::find_iter(&chunk, load));
        loads.extend(found.map(|at| start + at as u64));
        let has = |name: &&[u8]| memmem::find(&chunk, name).is_some();
        if NAMES.iter().any(has) || loads.len() > LOADS_MAX {
            return Ok(Found::Name);
        }
        let done = chunk.len().saturating_sub(OVERLAP_BYTES);
        chunk.drain(..done);
        start += done as u64;
    }
    Ok(Found::Loads(loads))
}

fn is_libc(elf: &Elf<'_>) -> bool {
    let mut defined = elf.dynamic_symbols().filter(|of| !of.is_undefined());
    // A program that is linked statically, and exports its symbols, has the first one, too.
    elf.dynamic_symbols()
        .all(|of| of.is_undefined() || of.name_bytes() != Ok(b"main"))
        && defined.any(|of| of.name_bytes().is_ok_and(|name| OF_LIBC.contains(&name)))
}

/// Whether the code at `offset` leads straight to a system call, or to syscall(2) of the C library.
fn makes_call(elf: &Elf<'_>, offset: u64) -> Option<bool> {
    let mut address = elf.segments().find_map(|segment| {
        let (start, bytes) = segment.file_range();
        let within = offset.checked_sub(start).filter(|at| *at < bytes)?;
        segment.address().checked_add(within)
    })?;
    for _ in 0..STEPS_MAX {
        let code = code_at(elf, address)?;
        let next = Decoder::with_ip(64, code, address, DecoderOptions::NONE).decode();
        address = match next.flow_control() {
            _ if next.code() == Code::Syscall => return Some(true),
            FlowControl::Next => next.next_ip(),
            FlowControl::Call | FlowControl::UnconditionalBranch => next.near_branch_target(),
            FlowControl::IndirectCall | FlowControl::IndirectBranch => {
                return Some(import_at(elf, next.ip_rel_memory_address())? == b"syscall");
            }
            _ => break,
        };
    }
    None
}

fn code_at<'a>(elf: &Elf<'a>, address: u64) -> Option<&'a [u8]> {
    elf.segments().find_map(|segment| {
        let ((start, bytes), within) = (
            segment.file_range(),
            address.checked_sub(segment.address())?,
        );
        let left = bytes.checked_sub(within).filter(|left| *left > 0)?;
        let wanted = left.min(OVERLAP_BYTES as u64);
        let offset = start.checked_add(within)?;
        elf.data().read_bytes_at(offset, wanted).ok()
    })
}

/// Returns the name of the symbol whose address the loader writes to `slot`.
fn import_at<'a>(elf: &Elf<'a>, slot: u64) -> Option<&'a [u8]> {
    let (_, relocation) = elf.dynamic_relocations()?.find(|(at, _)| *at == slot)?;
    let RelocationTarget::Symbol(index) = relocation.target() else {
        return None;
    };
    let symbol = elf.dynamic_symbol_table()?.symbol_by_index(index).ok()?;
    symbol.name_bytes().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_found_across_two_chunks() -> io::Result<()> {
        for before in 0..8 {
            let zeros = io::repeat(0).take(CHUNK_BYTES - before);
            let found = search(zeros.chain(&b"getcpu\0"[..]))?;
            assert!(matches!(found, Found::Name), "{before}");
        }
        Ok(())
    }

    #[test]
    fn neither_libc_nor_a_compiler_nor_python_is_a_reader() -> io::Result<()> {
        let cc1 = std::process::Command::new("gcc")
            .arg("-print-prog-name=cc1")
            .output()?;
        let cc1 = String::from_utf8_lossy(&cc1.stdout).into_owned();
        let maps = image::capture::maps::read(std::process::id() as i32)?;
        let libc = maps.iter().map(|line| line.name.as_str());
        let libc = libc.filter(|name| name.contains("/libc.so") || name.contains("/ld-"));
        for path in libc.chain([cc1.trim(), "/usr/bin/python3", "/bin/sh"]) {
            assert!(!is_reader(&File::open(path)?)?, "{path}");
        }
        Ok(())
    }
}
