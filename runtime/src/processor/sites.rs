//! Finds the CPUID instructions of an ELF file. Pure.
//!
//! Their two bytes also occur within other instructions, and in tables among the code. So they count only in a function whose
//! bounds the file states, and which decodes from its first byte exactly to its last; or on a path from the entry of another function,
//! which one of the first kind calls. A site that is missed shows the host's processor to a program; a false one would corrupt it.

use std::collections::BTreeSet;
use std::ops::Range;

use gimli::{BaseAddresses, CieOrFde, EhFrame, UnwindSection};
use iced_x86::{Code, Decoder, DecoderOptions, FlowControl, Instruction};
use image::process_state::processor_faults::CPUID;
use memchr::memmem;
use object::elf::{PF_X, PT_LOAD};
use object::read::elf::{ElfFile64, ProgramHeader};
use object::{LittleEndian, Object, ObjectSection, ObjectSymbol, SymbolKind};

type Elf<'a> = ElfFile64<'a, LittleEndian>;

/// Part of a message of BoringSSL and AWS-LC, whose certified builds hash their code in memory and abort if it has changed.
const CHECKS_ITSELF: &[u8] = b"FIPS integrity test";

/// The opcodes of a direct call and of a direct jump, which have a displacement of four bytes.
const CALL: u8 = 0xe8;
const JUMP: u8 = 0xe9;
/// Most bytes between the entry of a function without bounds and its CPUID.
const ENTRY_WITHIN: usize = 1024;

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
    let offsets = |of: Range<u64>| {
        of.start.wrapping_sub(address) as usize..of.end.wrapping_sub(address) as usize
    };
    let mut functions = Vec::from_iter(functions().into_iter().map(offsets));
    functions.retain(|function| code.get(function.clone()).is_some());
    for function in &functions {
        if candidates.extract_if(function.clone(), |_| true).count() > 0 {
            let all = instructions(code, function).into_iter().flatten();
            sites.extend(all.filter(is_cpuid).map(|it| it.ip() as usize));
        }
    }
    let reached =
        entries_before(&candidates, code, &functions).flat_map(|entry| reached_from(entry, code));
    sites.extend(BTreeSet::from_iter(reached).intersection(&candidates));
    sites
}

fn is_cpuid(instruction: &Instruction) -> bool {
    instruction.code() == Code::Cpuid && instruction.len() == CPUID.len()
}

fn decoder(code: &[u8], at: usize) -> Decoder<'_> {
    Decoder::with_ip(
        64,
        code.get(at..).unwrap_or_default(),
        at as u64,
        DecoderOptions::NONE,
    )
}

/// `None`: the `function` has bytes that are no instructions.
fn instructions(code: &[u8], function: &Range<usize>) -> Option<Vec<Instruction>> {
    let all = decoder(&code[..function.end], function.start).into_iter();
    all.map(|it| (it.code() != Code::INVALID).then_some(it))
        .collect()
}

/// Returns the entries of functions shortly before `candidates`: symbols without a size, and what the `functions` call.
fn entries_before(
    candidates: &BTreeSet<usize>,
    code: &[u8],
    functions: &[Range<usize>],
) -> impl Iterator<Item = usize> {
    let is_near = |at: &usize| {
        candidates
            .range(*at..at.saturating_add(ENTRY_WITHIN))
            .next()
            .is_some()
    };
    let symbols = functions
        .iter()
        .filter(|it| it.is_empty())
        .map(|it| it.start);
    let mut entries = BTreeSet::from_iter(symbols.filter(is_near));
    let code = if candidates.is_empty() { &[] } else { code };
    for function in functions {
        let body = code.get(function.clone()).unwrap_or_default();
        // Decoding all code would take too long.
        let may_call = memchr::memchr2_iter(CALL, JUMP, body).any(|at| {
            let displacement = body[at + 1..]
                .first_chunk()
                .map(|bytes| i32::from_le_bytes(*bytes));
            let target = displacement
                .and_then(|by| (function.start + at + 5).checked_add_signed(by as isize));
            target.is_some_and(|target| is_near(&target) && !function.contains(&target))
        });
        if may_call {
            let all = instructions(code, function).into_iter().flatten();
            let calls =
                all.filter(|it| matches!(it.code(), Code::Call_rel32_64 | Code::Jmp_rel32_64));
            entries.extend(
                calls
                    .map(|it| it.near_branch_target() as usize)
                    .filter(is_near),
            );
        }
    }
    entries.into_iter()
}

/// Returns the sites on the paths from an `entry`. A path ends at a call, which may never return.
fn reached_from(entry: usize, code: &[u8]) -> Vec<usize> {
    let (mut sites, mut seen, mut next) = (Vec::new(), BTreeSet::new(), vec![entry]);
    while let Some(at) = next.pop() {
        if !(entry..=entry + ENTRY_WITHIN).contains(&at) || !seen.insert(at) {
            continue;
        }
        let instruction = decoder(code, at).decode();
        sites.extend(is_cpuid(&instruction).then_some(at));
        let (behind, target) = (
            instruction.next_ip() as usize,
            instruction.near_branch_target() as usize,
        );
        match instruction.flow_control() {
            FlowControl::Next => next.push(behind),
            FlowControl::ConditionalBranch => next.extend([behind, target]),
            FlowControl::UnconditionalBranch => next.push(target),
            _ => {}
        }
    }
    sites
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
    fn assembly_without_bounds_counts_as_far_as_a_call_leads() {
        // call 6; ret. Then: test edi, edi; je 12; cpuid; ret. Then a table.
        let code = [
            0xe8, 1, 0, 0, 0, 0xc3, 0x85, 0xff, 0x74, 2, 0x0f, 0xa2, 0xc3, 0x0f, 0xa2,
        ];
        let with = |function: Range<u64>| in_code(&code, 0, || vec![function]);
        assert_eq!(with(0..6), [10]);
        assert_eq!(with(6..6), [10], "a symbol without a size");
        assert_eq!(with(5..6), [0; 0], "the call is in no function");
        // mov eax, 0x2e8; add bl, al; ret
        let code = [0xb8, 0xe8, 2, 0, 0, 0, 0xc3, 0xc3, 0x0f, 0xa2, 0xc3];
        assert_eq!(in_code(&code, 0, || vec![0..8, 0..0x99]), [0; 0], "no call");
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
