//! Prepares copies of the C library. Where `mov eax, NUMBER` stands right before `syscall`, that one instruction
//! becomes a jump of the same length to an *island* in the unused rest of the last page of code. The island loads the
//! number and jumps to the table.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use image::Image;
use image::process_state::mapped_files::{FileIdentity, LocalFiles};
use image::process_state::shared_memory;
use image::schema::{Backing, PAGE_BYTES};
use object::LittleEndian;
use object::elf::{FileHeader64, PF_X, PT_LOAD};
use object::read::elf::{FileHeader, ProgramHeader};
use sys::lookup_stub::CALLS;
use sys::thread::lock;
use sys::{ptrace, vm};

use super::table;

/// Longest library that is copied.
const BYTES_MAX: u64 = 16 << 20;
/// Length and alignment of an island.
const ISLAND_BYTES: usize = 32;
/// Length of the replaced instruction.
const SITE_BYTES: usize = 5;
/// Offset in an island from which it counts the distance to its `syscall`.
const COUNTED_FROM: usize = 12;

/// The prepared libraries of this host; `None` where one cannot be prepared.
#[derive(Default)]
pub(crate) struct Libraries(Mutex<HashMap<FileIdentity, Option<Prepared>>>);

struct Prepared {
    file: Arc<File>,
    patches: Vec<Patch>,
}

/// Bytes in which the copy differs.
struct Patch {
    offset: usize,
    old: Vec<u8>,
    new: Vec<u8>,
}

/// Whether a file is the GNU C library.
pub(crate) fn is_meant(file: &FileIdentity) -> bool {
    let name = file.path.rsplit('/').next().unwrap_or_default();
    (name == "libc.so.6" || name.starts_with("libc-2.")) && file.bytes <= BYTES_MAX
}

impl Libraries {
    /// Returns the prepared copy of `original`. `known` learns that it stands for the same file at home.
    pub(crate) fn prepared(
        &self,
        identity: &FileIdentity,
        original: &File,
        known: &LocalFiles,
    ) -> Option<Arc<File>> {
        let prepare = || -> io::Result<Prepared> {
            let mut bytes = vec![0; identity.bytes as usize];
            original.read_exact_at(&mut bytes, 0)?;
            let patches = patches(&bytes).ok_or(io::ErrorKind::InvalidData)?;
            let copy = sys::memfd::create(c"homenode-file")?;
            copy.write_all_at(&bytes, 0)?;
            patches
                .iter()
                .try_for_each(|patch| copy.write_all_at(&patch.new, patch.offset as u64))?;
            known.stands_for(&copy, identity.clone())?;
            Ok(Prepared {
                file: shared_memory::read_only(&copy)?,
                patches,
            })
        };
        let complain = |error: &io::Error| tracing::debug!("prepare {}: {error}", identity.path);
        let mut all = lock(&self.0);
        let prepared = all
            .entry(identity.clone())
            .or_insert_with(|| prepare().inspect_err(complain).ok());
        prepared.as_ref().map(|prepared| Arc::clone(&prepared.file))
    }

    /// Puts the original instructions back into the pages of a library that the stopped process of `image` has
    /// written itself: those travel with it. Returns whether there were any.
    pub(crate) fn undo_in_written(&self, outer: i32, image: &Image) -> io::Result<bool> {
        let (all, mut is_any) = (lock(&self.0), false);
        let travels = |at: u64| {
            image
                .pages
                .iter()
                .any(|run| (run.start..run.start + run.count * PAGE_BYTES).contains(&at))
        };
        for mapping in &image.mappings {
            let Backing::File { file, offset } = mapping.backing else {
                continue;
            };
            let Some(Some(prepared)) = all.get(&image.files[file as usize]) else {
                continue;
            };
            for patch in prepared
                .patches
                .iter()
                .filter(|patch| patch.new.len() == SITE_BYTES)
            {
                let (at, mut now) = (
                    (mapping.start + patch.offset as u64).wrapping_sub(offset),
                    [0; SITE_BYTES],
                );
                if (mapping.start..mapping.end).contains(&at)
                    && travels(at)
                    && vm::read(outer, at, &mut now).is_ok()
                    && now[..] == patch.new
                {
                    ptrace::poke(outer, at, &patch.old)?;
                    is_any = true;
                }
            }
        }
        Ok(is_any)
    }
}

/// Returns the changes to a library: as many as there is room for islands.
fn patches(library: &[u8]) -> Option<Vec<Patch>> {
    const PAGE: usize = PAGE_BYTES as usize;
    let headers = FileHeader64::<LittleEndian>::parse(library)
        .ok()?
        .program_headers(LittleEndian, library)
        .ok()?;
    let code = headers.iter().find(|header| {
        header.p_type(LittleEndian) == PT_LOAD && header.p_flags(LittleEndian) & PF_X != 0
    })?;
    let (start, code) = (
        code.p_offset(LittleEndian) as usize,
        code.data(LittleEndian, library).ok()?,
    );
    let end = start + code.len();
    let islands =
        (end.next_multiple_of(ISLAND_BYTES)..end.next_multiple_of(PAGE)).step_by(ISLAND_BYTES);
    let sites = memchr::memmem::find_iter(code, &[0, 0, 0x0f, 0x05]).filter_map(|found| {
        let site = found.checked_sub(3)?;
        let nr = u16::from_le_bytes([code[site + 1], code[site + 2]]);
        // Each page is either the program's own or the file's.
        let is_in_one_page = (start + site) % PAGE + SITE_BYTES <= PAGE;
        (code[site] == 0xb8 && CALLS.contains(&nr.into()) && is_in_one_page)
            .then_some((start + site, nr))
    });
    let both = sites.zip(islands).flat_map(|((site, nr), at)| {
        let distance = (at - site - SITE_BYTES) as i32;
        let jump = [&[0xe9][..], &distance.to_le_bytes()].concat();
        [
            (site, jump),
            (at, island(nr.into(), -distance - COUNTED_FROM as i32)),
        ]
    });
    both.map(|(offset, new)| {
        Some(Patch {
            offset,
            old: library.get(offset..offset + new.len())?.to_vec(),
            new,
        })
    })
    .collect()
}

/// `mov eax, nr; lea rcx, [rip + distance]; mov r11, table; jmp r11`.
fn island(nr: u32, distance: i32) -> Vec<u8> {
    [
        &[0xb8][..],
        &nr.to_le_bytes(),
        &[0x48, 0x8d, 0x0d],
        &distance.to_le_bytes(),
        &[0x49, 0xbb],
        &table::ADDRESS.to_le_bytes(),
        &[0x41, 0xff, 0xe3],
    ]
    .concat()
}

/// Returns the number of the call and the address of its instruction, if `address` of thread `outer` is in an
/// island.
pub(super) fn island_at(outer: i32, address: u64) -> Option<(u64, u64)> {
    let (start, mut code) = (address - address % ISLAND_BYTES as u64, [0; ISLAND_BYTES]);
    vm::read(outer, start, &mut code).ok()?;
    let (nr, distance) = (
        u32::from_le_bytes(*code[1..].first_chunk()?),
        i32::from_le_bytes(*code[8..].first_chunk()?),
    );
    let call = (start + COUNTED_FROM as u64).wrapping_add_signed(distance.into());
    code.starts_with(&island(nr, distance))
        .then_some((nr.into(), call))
}
