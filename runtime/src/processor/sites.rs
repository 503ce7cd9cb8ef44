//! Finds the CPUID instructions of an ELF file. Pure.
//!
//! Their two bytes also occur within other instructions, and in tables among the code. So they count only in a function whose
//! bounds the file states, and which decodes from its first byte exactly to its last. A site that is missed shows the host's
//! processor to a program; a false one would corrupt it.

use std::collections::BTreeSet;
use std::ops::Range;

use gimli::{BaseAddresses, CieOrFde, EhFrame, UnwindSection};
use iced_x86::{Code, Decoder, DecoderOptions};
use image::process_state::processor_faults::CPUID;
use memchr::memmem;
use object::elf::{PF_X, PT_LOAD};
use object::read::elf::{ElfFile64, ProgramHeader};
use object::{LittleEndian, Object, ObjectSection, ObjectSymbol, SymbolKind};

type Elf<'a> = ElfFile64<'a, LittleEndian>;

/// Part of a message of BoringSSL and AWS-LC, whose certified builds hash their code in memory and abort if it has changed.
const CHECKS_ITSELF: &[u8] = b"FIPS integrity test";

/// Returns the offsets of the instructions in `file`.
pub(super) fn find(file: &[u8]) -> BTreeSet<usize> {
    let mut sites = BTreeSet::new();
    let Ok(elf) = Elf::parse(file) else {
        return sites;
    };
    for segment in elf.elf_program_headers() {
        if segment.p_type(LittleEndian) == PT_LOAD
            && segment.p_flags(LittleEndian) & PF_X != 0
            && let Ok(code) = segment.data(LittleEndian, file)
        {
            let own = in_code(code, segment.p_vaddr(LittleEndian), || functions(&elf));
            sites.extend(
                own.iter()
                    .map(|at| at + segment.p_offset(LittleEndian) as usize),
            );
        }
    }
    if !sites.is_empty() && memmem::find(file, CHECKS_ITSELF).is_some() {
        sites.clear();
    }
    sites
}

/// Returns their offsets in `code`, which is loaded at `address`. `functions` returns ranges of addresses.
fn in_code(code: &[u8], address: u64, functions: impl FnOnce() -> Vec<Range<u64>>) -> Vec<usize> {
    let mut candidates = BTreeSet::from_iter(memmem::find_iter(code, &CPUID));
    let mut sites =
        Vec::from_iter(candidates.extract_if(.., |at| is_of_go(&code[at + CPUID.len()..])));
    if candidates.is_empty() {
        return sites;
    }
    for function in functions() {
        let [start, end] =
            [function.start, function.end].map(|at| at.wrapping_sub(address) as usize);
        if let Some(body) = code.get(start..end)
            && candidates.extract_if(start..end, |_| true).count() > 0
        {
            sites.extend(in_function(body).into_iter().flatten().map(|at| start + at));
        }
    }
    sites
}

/// `None`: the function has bytes that are no instructions.
fn in_function(code: &[u8]) -> Option<Vec<usize>> {
    let mut sites = Vec::new();
    for instruction in Decoder::new(64, code, DecoderOptions::NONE) {
        match instruction.code() {
            Code::INVALID => return None,
            Code::Cpuid if instruction.len() == CPUID.len() => {
                sites.push(instruction.ip() as usize)
            }
            _ => {}
        }
    }
    Some(sites)
}

/// Whether this code, which `follows` the two bytes, stores EAX, EBX, ECX and EDX on the stack. That is how Go returns them from
/// assembly, and its programs have no unwind tables of ELF.
fn is_of_go(follows: &[u8]) -> bool {
    matches!(follows, [0x89, 0x44, 0x24, a, 0x89, 0x5c, 0x24, b, 0x89, 0x4c, 0x24, c, 0x89, 0x54, 0x24, d, 0xc3, ..]
        if [*b, *c, *d] == [4, 8, 12].map(|more| a.wrapping_add(more)))
}

/// Returns the addresses of the functions that have unwind information or a symbol.
fn functions(elf: &Elf<'_>) -> Vec<Range<u64>> {
    let mut all = Vec::new();
    if let Some(section) = elf.section_by_name(".eh_frame") {
        let frames = EhFrame::new(section.data().unwrap_or_default(), gimli::LittleEndian);
        let bases = BaseAddresses::default().set_eh_frame(section.address());
        let mut entries = frames.entries(&bases);
        while let Ok(Some(entry)) = entries.next() {
            if let CieOrFde::Fde(partial) = entry
                && let Ok(function) = partial.parse(EhFrame::cie_from_offset)
                // Such an entry begins a byte before its code.
                && !function.is_signal_trampoline()
            {
                all.push(function.initial_address()..function.end_address());
            }
        }
    }
    let symbols = elf.symbols().chain(elf.dynamic_symbols());
    let symbols = symbols.filter(|symbol| symbol.kind() == SymbolKind::Text);
    all.extend(
        symbols.map(|symbol| symbol.address()..symbol.address().wrapping_add(symbol.size())),
    );
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_one_function(code: &[u8]) -> Vec<usize> {
        in_code(code, 0x1000, || {
            vec![0..9, 0x1000..0x1000 + code.len() as u64]
        })
    }

    #[test]
    fn the_bytes_count_only_as_a_whole_instruction() {
        // mov eax, 0xa20f; cpuid; ret
        let code = [0xb8, 0x0f, 0xa2, 0, 0, 0x0f, 0xa2, 0xc3];
        assert_eq!(in_one_function(&code), [5]);
        assert_eq!(in_code(&code, 0x1000, Vec::new), [0; 0], "in no function");
        assert_eq!(
            in_one_function(&[0x0f, 0xa2, 0x06, 0xc3]),
            [0; 0],
            "in data"
        );
        assert_eq!(in_one_function(&[0x0f, 0xa2, 0xb8, 0]), [0; 0], "cut short");
    }

    #[test]
    fn the_loader_has_some_unless_it_is_damaged_or_checks_itself() {
        let loader = std::fs::read("/lib64/ld-linux-x86-64.so.2").unwrap();
        let sites = find(&loader);
        assert!(sites.len() > 10 && sites.iter().all(|at| loader[*at..].starts_with(&CPUID)));
        assert!(find(&[&loader, CHECKS_ITSELF].concat()).is_empty());
        for length in [0, 63, 4096, loader.len() / 2] {
            assert!(find(&loader[..length]).is_subset(&sites));
        }
    }
}
