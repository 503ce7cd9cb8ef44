//! A guest's memory, read and written by the rules of [`GuestMemory`].
//!
//! `process_vm_readv` and `process_vm_writev` do the work. They are stricter than the kernel is
//! with a program's own calls: they do not let a stack grow, and do not read write-only memory. So
//! accesses that they refuse are checked again.
//!
//! `process_vm_readv` also pins each page, for which Linux 5.19 and later give the process a copy of
//! its own. So data that a forked process may share with others are read by `/proc/PID/mem`.

pub(crate) mod page_stage;
pub(crate) mod process;
mod sharing;

use std::cell::RefCell;
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::{OnceLock, PoisonError};

use protocol::messages::coherence::Spot;
use sys::PAGE_BYTES;
use sys::maps::{self, Area};
use sys::vm;
use syscalls::memory::GuestMemory;
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::coherence::spaces::Apart;
use crate::host_tid::HostTid;
use process::AddressSpace;

/// Fewest bytes that count as data, and not as the arguments of a call; and fewest for which the text of all mappings is worth reading.
const DATA_BYTES_MIN: usize = 512;
const LISTED_BYTES_MIN: usize = 64 << 10;

/// Files under `/proc` for a process's memory, opened when first needed.
#[derive(Default)]
pub(crate) struct MemoryFiles {
    maps: OnceLock<Option<File>>,
    content: OnceLock<Option<File>>,
}

/// Memory of a body, accessed through one of its threads.
#[derive(Clone, Copy)]
pub(crate) struct BodyMemory<'a> {
    outer: HostTid,
    files: &'a MemoryFiles,
    space: &'a AddressSpace,
}

impl BodyMemory<'_> {
    /// Returns the mapping at `at`, or an error if the kernel cannot tell.
    fn area(&self, at: u64) -> std::io::Result<Option<Area>> {
        let open = || self.outer.open("maps").ok();
        match self.files.maps.get_or_init(open) {
            Some(file) => maps::at(file.as_fd(), at),
            None => Err(std::io::ErrorKind::Unsupported.into()),
        }
    }

    /// Reads as a debugger may: lets a stack grow, and ignores protections.
    fn read_by_force(&self, at: u64, into: &mut [u8]) -> usize {
        let open = || self.outer.open("mem").ok();
        let file = self.files.content.get_or_init(open).as_ref();
        file.and_then(|file| file.read_at(into, at).ok())
            .unwrap_or(0)
    }

    /// Lets a stack that ends above `at` grow down to it. Returns the mapping that is there then.
    #[cold]
    fn grown(&self, at: u64) -> Option<Area> {
        let is_there = matches!(self.area(at), Ok(None)) && self.read_by_force(at, &mut [0]) == 1;
        is_there.then(|| self.area(at).ok().flatten()).flatten()
    }

    /// Continues where `vm::read` has stopped.
    #[cold]
    fn read_on(&self, at: u64, into: &mut [u8]) -> usize {
        match self.area(at) {
            Ok(Some(area)) if area.writable && !area.readable => {
                let bytes = (area.end - at).min(into.len() as u64) as usize;
                self.read_by_force(at, &mut into[..bytes])
            }
            Ok(None) if self.grown(at).is_some() => {
                vm::read(self.outer.raw(), at, into).unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// [`GuestMemory::writable`] where the kernel cannot tell what is mapped: returns how much is
    /// readable, which is all that can be checked.
    #[cold]
    fn readable(&self, at: u64, bytes: u64) -> u64 {
        let is_there = |at| self.read_some(at, &mut [0]) == 1;
        if is_there(at) && is_there(at + (bytes - 1)) {
            return bytes;
        }
        let mut fits = 0;
        while fits < bytes && is_there(at + fits) {
            fits += PAGE_BYTES - (at + fits) % PAGE_BYTES;
        }
        fits.min(bytes)
    }

    /// Copies the `bytes` from `at` on page by page, if some of them are in a paged object. `copy` gets the address
    /// of each piece, what is mapped there, and its place among the bytes. Returns how many were copied.
    fn copy_paged(
        &self,
        at: u64,
        bytes: usize,
        mut copy: impl FnMut(u64, Option<(&Apart, Spot)>, Range<usize>) -> bool,
    ) -> Option<usize> {
        let apart = self.space.apart.as_ref()?;
        let areas = apart.areas(self.outer, at, bytes as u64);
        areas.first()?;
        let mut done = 0;
        while done < bytes {
            let address = at + done as u64;
            let end = bytes.min(done + (PAGE_BYTES - address % PAGE_BYTES) as usize);
            let paged = areas
                .iter()
                .find_map(|area| Some((apart, area.at(address)?)));
            if !copy(address, paged, done..end) {
                break;
            }
            done = end;
        }
        Some(done)
    }

    /// Reads as much of one readable mapping as is there, without ending the sharing of its pages.
    fn read_inherited(&self, at: u64, into: &mut [u8]) -> usize {
        let listed = || {
            let all = image::capture::maps::read(self.outer.raw()).ok()?;
            let line = all
                .into_iter()
                .find(|line| (line.start..line.end).contains(&at))?;
            (line.prot & libc::PROT_READ != 0).then_some(line.end)
        };
        let end = match self.area(at) {
            Ok(area) => area.filter(|area| area.readable).map(|area| area.end),
            Err(_) if into.len() >= LISTED_BYTES_MIN => listed(),
            Err(_) => None,
        };
        end.map_or(0, |end| {
            let bytes = (end - at).min(into.len() as u64) as usize;
            self.read_by_force(at, &mut into[..bytes])
        })
    }

    fn read_plain(&self, at: u64, into: &mut [u8]) -> usize {
        let mut got = match into.len() >= DATA_BYTES_MIN && self.space.may_share_pages() {
            true => self.read_inherited(at, into),
            false => 0,
        };
        while got < into.len() {
            got += vm::read(
                self.outer.raw(),
                at.saturating_add(got as u64),
                &mut into[got..],
            )
            .unwrap_or(0);
            if got == into.len() {
                break;
            }
            match self.read_on(at.saturating_add(got as u64), &mut into[got..]) {
                0 => break,
                more => got += more,
            }
        }
        got
    }

    fn write_plain(&self, at: u64, from: &[u8]) -> usize {
        if from.is_empty() {
            return 0;
        }
        let writing = &self.space.writing;
        let _writes = writing.read().unwrap_or_else(PoisonError::into_inner);
        let wrote = vm::write(self.outer.raw(), at, from).unwrap_or(0);
        let hole = at.saturating_add(wrote as u64);
        if wrote == from.len() || self.grown(hole).is_none() {
            return wrote;
        }
        wrote + vm::write(self.outer.raw(), hole, &from[wrote..]).unwrap_or(0)
    }
}

impl GuestMemory for BodyMemory<'_> {
    fn read_some(&self, at: u64, into: &mut [u8]) -> usize {
        let read = self.copy_paged(at, into.len(), |at, paged, part| match paged {
            Some((apart, spot)) => apart.read(self.outer, (at, spot), &mut into[part]),
            None => self.read_plain(at, &mut into[part]) > 0,
        });
        read.unwrap_or_else(|| self.read_plain(at, into))
    }

    fn write_some(&self, at: u64, from: &[u8]) -> usize {
        let written = self.copy_paged(at, from.len(), |at, paged, part| match paged {
            Some((apart, spot)) => apart.write(self.outer, (at, spot), &from[part]),
            None => self.write_plain(at, &from[part]) > 0,
        });
        written.unwrap_or_else(|| self.write_plain(at, from))
    }

    fn writable(&self, at: u64, bytes: u64) -> u64 {
        let Some(end) = at.checked_add(bytes) else {
            return 0;
        };
        let mut fits_to = at;
        while fits_to < end {
            let area = match self.area(fits_to) {
                Ok(area) => area.or_else(|| self.grown(fits_to)),
                Err(_) => return self.readable(at, bytes),
            };
            match area {
                Some(area) if area.writable => fits_to = area.end,
                _ => break,
            }
        }
        fits_to.min(end) - at
    }
}

/// A guest's memory for one call that reads many short strings: the page of the last one is kept.
pub(crate) struct ByPages<'a> {
    memory: BodyMemory<'a>,
    last: RefCell<(Option<u64>, Vec<u8>)>,
}

impl<'a> ByPages<'a> {
    pub(crate) fn new(memory: BodyMemory<'a>) -> ByPages<'a> {
        ByPages {
            memory,
            last: (None, vec![0; PAGE_BYTES as usize]).into(),
        }
    }
}

impl GuestMemory for ByPages<'_> {
    fn read_some(&self, at: u64, into: &mut [u8]) -> usize {
        let ((kept, page), offset) = (&mut *self.last.borrow_mut(), at % PAGE_BYTES);
        if offset + into.len() as u64 > PAGE_BYTES {
            return self.memory.read_some(at, into);
        }
        if *kept != Some(at - offset) {
            *kept = self
                .memory
                .read(at - offset, page)
                .ok()
                .map(|()| at - offset);
        }
        kept.map_or(0, |_| copy_front(&page[offset as usize..], into))
    }

    fn write_some(&self, at: u64, from: &[u8]) -> usize {
        self.last.borrow_mut().0 = None;
        self.memory.write_some(at, from)
    }

    fn writable(&self, at: u64, bytes: u64) -> u64 {
        self.memory.writable(at, bytes)
    }
}

/// Address at which an internal call finds a [`Literal`] or a [`Scratch`]. No program has memory there.
pub(crate) const OWN: u64 = 0x1000;

/// Returns the offset of address `at` in so many `bytes` at [`OWN`]; their end if it is outside.
fn own_offset(at: u64, bytes: usize) -> usize {
    at.checked_sub(OWN)
        .map_or(bytes, |offset| bytes.min(offset as usize))
}

/// Copies as many bytes as both have, and returns their number.
fn copy_front(from: &[u8], into: &mut [u8]) -> usize {
    let n = from.len().min(into.len());
    into[..n].copy_from_slice(&from[..n]);
    n
}

/// Bytes of the runtime to which an internal call points. Writes are discarded.
pub(crate) struct Literal<'a>(pub(crate) &'a [u8]);

impl GuestMemory for Literal<'_> {
    fn read_some(&self, at: u64, into: &mut [u8]) -> usize {
        copy_front(&self.0[own_offset(at, self.0.len())..], into)
    }

    fn write_some(&self, _at: u64, from: &[u8]) -> usize {
        from.len()
    }

    fn writable(&self, _at: u64, bytes: u64) -> u64 {
        bytes
    }
}

/// A writable value of the runtime to which an internal call points.
pub(crate) struct Scratch<T>(RefCell<T>);

impl<T> Scratch<T> {
    pub(crate) fn new(value: T) -> Scratch<T> {
        Scratch(value.into())
    }

    pub(crate) fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

impl<T: FromBytes + IntoBytes + Immutable> GuestMemory for Scratch<T> {
    fn read_some(&self, at: u64, into: &mut [u8]) -> usize {
        Literal(self.0.borrow().as_bytes()).read_some(at, into)
    }

    fn write_some(&self, at: u64, from: &[u8]) -> usize {
        let offset = own_offset(at, size_of::<T>());
        copy_front(from, &mut self.0.borrow_mut().as_mut_bytes()[offset..])
    }

    fn writable(&self, at: u64, bytes: u64) -> u64 {
        bytes.min((size_of::<T>() - own_offset(at, size_of::<T>())) as u64)
    }
}
