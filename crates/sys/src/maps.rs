//! The mapping at an address of a process: `PROCMAP_QUERY` of `/proc/PID/maps`, since Linux 6.11,
//! and its text.
#![allow(unsafe_code, reason = "ioctl with a structure")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use crate::proc_text;

/// A file as `/proc/PID/maps` names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MappedInode {
    /// Major and minor number of the file system's device.
    pub device: (u32, u32),
    /// Inode number.
    pub inode: u64,
}

/// A mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Area {
    /// End of the mapping, which covers the requested address.
    pub end: u64,
    /// Whether the mapping is readable.
    pub readable: bool,
    /// Whether the mapping is writable.
    pub writable: bool,
}

/// A shared mapping of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedArea {
    /// First address.
    pub start: u64,
    /// End address.
    pub end: u64,
    /// Offset in the file, in bytes.
    pub offset: u64,
    /// Inode number, as maps shows it.
    pub inode: u64,
}

/// One line of `/proc/PID/maps`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// First address.
    pub start: u64,
    /// End address.
    pub end: u64,
    /// `PROT_*`.
    pub prot: i32,
    /// MAP_SHARED.
    pub shared: bool,
    /// Offset in the file, in bytes.
    pub offset: u64,
    /// Device, major and minor.
    pub device: (u32, u32),
    /// Inode; 0: not a file.
    pub inode: u64,
    /// Path or pseudo-path, as shown.
    pub name: String,
    /// The two letters of each of `VmFlags` in smaps; empty if only maps was read.
    pub flags: Vec<[u8; 2]>,
    /// Whether smaps shows that part of the mapping is in swap space.
    pub is_swapped: bool,
    /// Protection key that smaps shows; 0: none.
    pub key: u8,
}

impl Line {
    /// Device and inode of the mapped file.
    pub fn mapped(&self) -> MappedInode {
        MappedInode {
            device: self.device,
            inode: self.inode,
        }
    }

    /// Whether smaps shows this flag.
    pub fn has(&self, flag: &[u8; 2]) -> bool {
        self.flags.contains(flag)
    }
}

/// Parses one line; `None` if it is malformed.
pub fn parse_line(line: &str) -> Option<Line> {
    let mut parts = line.splitn(6, ' ');
    let (start, end) = parts.next()?.split_once('-')?;
    let perms = parts.next()?.as_bytes();
    let offset = parts.next()?;
    let (major, minor) = parts.next()?.split_once(':')?;
    let inode = parts.next()?;
    let name = parts.next().unwrap_or("").trim_start();
    let bit = |at: usize, letter: u8, value: i32| {
        if perms.get(at) == Some(&letter) {
            value
        } else {
            0
        }
    };
    Some(Line {
        start: u64::from_str_radix(start, 16).ok()?,
        end: u64::from_str_radix(end, 16).ok()?,
        prot: bit(0, b'r', libc::PROT_READ)
            | bit(1, b'w', libc::PROT_WRITE)
            | bit(2, b'x', libc::PROT_EXEC),
        shared: perms.get(3) == Some(&b's'),
        offset: u64::from_str_radix(offset, 16).ok()?,
        device: (
            u32::from_str_radix(major, 16).ok()?,
            u32::from_str_radix(minor, 16).ok()?,
        ),
        inode: inode.parse().ok()?,
        name: name.to_owned(),
        flags: Vec::new(),
        is_swapped: false,
        key: 0,
    })
}

/// `struct procmap_query` of `<linux/fs.h>`.
#[repr(C)]
#[derive(Default)]
struct Query {
    size: u64,
    flags: u64,
    address: u64,
    start: u64,
    end: u64,
    found: u64,
    page_size: u64,
    offset: u64,
    inode: u64,
    device: [u32; 2],
    name_bytes: u32,
    build_id_bytes: u32,
    name_at: u64,
    build_id_at: u64,
}

const _: () = assert!(size_of::<Query>() == 104);

/// `_IOWR('f', 17, struct procmap_query)`.
const PROCMAP_QUERY: libc::Ioctl = 0xc068_6611_u32 as libc::Ioctl;
const READABLE: u64 = 1;
const WRITABLE: u64 = 2;
/// Only shared mappings.
const SHARED: u64 = 8;
/// The next mapping, if none is at the address.
const OR_NEXT: u64 = 0x10;
/// Only mappings of files.
const OF_FILE: u64 = 0x20;

/// The mapping at `address`, if there is one, in the process whose
/// `/proc/PID/maps` is open at `maps`. `ENOTTY` from older kernels, `ESRCH` if
/// the process is gone.
pub fn at(maps: BorrowedFd<'_>, address: u64) -> io::Result<Option<Area>> {
    let found = query(maps, address, 0)?;
    Ok(found.map(|query| Area {
        end: query.end,
        readable: query.found & READABLE != 0,
        writable: query.found & WRITABLE != 0,
    }))
}

/// Returns the inode of the file that is mapped at `address`, as [`at`] finds it.
///
/// # Errors
/// `ENOTTY` from older kernels, `ESRCH` if the process is gone.
pub fn inode_at(maps: BorrowedFd<'_>, address: u64) -> io::Result<Option<u64>> {
    Ok(query(maps, address, OF_FILE)?.map(|found| found.inode))
}

/// Returns all shared mappings of files, by address, in the process whose `/proc/PID/maps` is open at
/// `maps`.
///
/// # Errors
/// `ENOTTY` from older kernels, `ESRCH` if the process has gone, or executed a program.
pub fn shared_areas(maps: BorrowedFd<'_>) -> io::Result<Vec<SharedArea>> {
    let mut areas = Vec::new();
    let mut address = 0;
    while let Some(found) = shared_area(maps, address, OR_NEXT)? {
        address = found.end;
        areas.push(found);
    }
    Ok(areas)
}

/// Whether one of [`shared_areas`] is still as it was. That is much faster than to list them, which
/// walks all mappings; `false` also where the kernel cannot tell.
pub fn is_unchanged(maps: BorrowedFd<'_>, area: &SharedArea) -> bool {
    shared_area(maps, area.start, 0).is_ok_and(|found| found.as_ref() == Some(area))
}

fn shared_area(maps: BorrowedFd<'_>, address: u64, flags: u64) -> io::Result<Option<SharedArea>> {
    let found = query(maps, address, SHARED | OF_FILE | flags)?;
    Ok(found.map(|found| SharedArea {
        start: found.start,
        end: found.end,
        offset: found.offset,
        inode: found.inode,
    }))
}

/// Returns the numbers that maps shows for a mapping of `file`. Those of fstat(2) differ from them
/// on btrfs, where each subvolume has a device of its own, and on overlayfs, where the kernel may
/// map the file of a layer.
///
/// # Errors
/// Those of mmap(2): `file` must be open for reading.
pub fn mapped_inode(file: BorrowedFd<'_>) -> io::Result<MappedInode> {
    crate::probe_page::with(libc::PROT_NONE, Some(file), |at| own_inode_at(at as u64))?
}

/// The file behind our own mapping that begins at `address`.
fn own_inode_at(address: u64) -> io::Result<MappedInode> {
    let maps = File::open("/proc/self/maps")?;
    match query(maps.as_fd(), address, 0) {
        Ok(Some(query)) => Ok(MappedInode {
            device: (query.device[0], query.device[1]),
            inode: query.inode,
        }),
        // ENOTTY: an older kernel.
        _ => inode_in_text(&proc_text::read("/proc/self/maps")?, address)
            .ok_or_else(|| io::Error::other("a mapping is missing in /proc/self/maps")),
    }
}

/// The file that the text of maps shows for the mapping that begins at `address`.
fn inode_in_text(text: &str, address: u64) -> Option<MappedInode> {
    let mut lines = text.lines().filter_map(parse_line);
    Some(lines.find(|line| line.start == address)?.mapped())
}

fn query(maps: BorrowedFd<'_>, address: u64, flags: u64) -> io::Result<Option<Query>> {
    let mut query = Query {
        size: size_of::<Query>() as u64,
        flags,
        address,
        ..Query::default()
    };
    // SAFETY: the structure holds its own size, and lengths of zero mean that the kernel writes
    // nothing outside it.
    let result = unsafe { libc::ioctl(maps.as_raw_fd(), PROCMAP_QUERY, &raw mut query) };
    match crate::check(result) {
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(None),
        result => result.map(|_| Some(query)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_file_is_found_in_the_text_and_by_the_query() -> io::Result<()> {
        let file = File::open("/proc/self/exe")?;
        let found = mapped_inode(file.as_fd())?;
        // The test itself is mapped from it.
        let shown = format!(
            "{:02x}:{:02x} {} ",
            found.device.0, found.device.1, found.inode
        );
        let text = proc_text::read("/proc/self/maps")?;
        let line = text.lines().find(|line| line.contains(&shown));
        let line = line.expect("a mapping of the program");
        let start = line.split_once('-').map(|(start, _)| start);
        let start = start.and_then(|start| u64::from_str_radix(start, 16).ok());
        assert_eq!(
            inode_in_text(&text, start.expect("an address")),
            Some(found)
        );
        assert_eq!(inode_in_text(&text, 0x1000), None);
        let anonymous = crate::memfd::create(c"test")?;
        let found = mapped_inode(anonymous.as_fd())?;
        assert_eq!(found.inode, anonymous.metadata()?.ino());
        Ok(())
    }

    #[test]
    fn shared_mappings_are_found() -> io::Result<()> {
        let file = crate::memfd::create(c"shared")?;
        file.set_len(3 * 4096)?;
        // SAFETY: nothing else uses the file.
        let map = unsafe {
            memmap2::MmapOptions::new()
                .offset(4096)
                .len(8192)
                .map_mut(&file)
        }?;
        let areas = match shared_areas(File::open("/proc/self/maps")?.as_fd()) {
            Err(error) if error.raw_os_error() == Some(libc::ENOTTY) => {
                eprintln!("NOT RUN: this kernel lacks PROCMAP_QUERY");
                return Ok(());
            }
            areas => areas?,
        };
        let inode = file.metadata()?.ino();
        let found: Vec<_> = areas.iter().filter(|area| area.inode == inode).collect();
        let start = map.as_ptr() as u64;
        let expected = SharedArea {
            start,
            end: start + 8192,
            offset: 4096,
            inode,
        };
        assert_eq!(found, [&expected]);
        Ok(())
    }

    #[test]
    fn own_memory() -> io::Result<()> {
        let maps = File::open("/proc/self/maps")?;
        let local = 0u8;
        let constant = "text";
        let area = |address: *const u8| at(maps.as_fd(), address as u64);
        let stack = match area(&raw const local) {
            Err(error) if error.raw_os_error() == Some(libc::ENOTTY) => {
                eprintln!("NOT RUN: this kernel lacks PROCMAP_QUERY");
                return Ok(());
            }
            other => other?,
        };
        assert!(stack.is_some_and(|a| a.readable && a.writable && a.end > &raw const local as u64));
        assert!(area(constant.as_ptr())?.is_some_and(|a| a.readable && !a.writable));
        assert_eq!(area(std::ptr::without_provenance(0x1000))?, None);
        Ok(())
    }
}
