//! Presence and kind of a process's pages: `PAGEMAP_SCAN` of `/proc/PID/pagemap`, since Linux 6.7
//! (Documentation/admin-guide/mm/pagemap.rst). It returns runs, where reading the file returns
//! every page.
#![allow(unsafe_code, reason = "ioctl with a structure")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::OnceLock;

/// In memory that a [`WriteWatch`](crate::userfault::WriteWatch) watches.
const WATCHED: u64 = 1 << 0;
/// Written since it was protected, or never protected.
const WRITTEN: u64 = 1 << 1;
/// Page of a file, or shared memory.
pub const FILE: u64 = 1 << 2;
/// In memory.
pub const PRESENT: u64 = 1 << 3;
/// In swap space.
pub const SWAPPED: u64 = 1 << 4;
/// The kernel's own page of zeros.
pub const ZERO: u64 = 1 << 5;
/// Access to the page is fatal, MADV_GUARD_INSTALL. Reported since Linux 6.15.
pub const GUARD: u64 = 1 << 8;

/// Runs that one call returns.
const REGIONS: usize = 256;

/// Consecutive pages of the same kinds: `struct page_region`.
#[repr(C)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Region {
    /// First address.
    pub start: u64,
    /// End address.
    pub end: u64,
    /// Which of the kinds that were asked for.
    pub kinds: u64,
}

/// `struct pm_scan_arg` of `<linux/fs.h>`.
#[repr(C)]
#[derive(Default)]
struct Scan {
    size: u64,
    flags: u64,
    start: u64,
    end: u64,
    walk_end: u64,
    regions: u64,
    regions_max: u64,
    pages_max: u64,
    inverted: u64,
    all_of: u64,
    any_of: u64,
    told: u64,
}

const _: () = assert!(size_of::<Scan>() == 96);

/// Pages that match are protected: the next write to one is remembered.
const WP_MATCHING: u64 = 1 << 0;
/// `EPERM` for memory that is not watched.
const CHECK_WATCHED: u64 = 1 << 1;

/// `_IOWR('f', 16, struct pm_scan_arg)`.
const PAGEMAP_SCAN: libc::Ioctl = 0xc060_6610_u32 as libc::Ioctl;

/// Kinds that this kernel can tell; none if it has no such call.
pub fn known() -> u64 {
    static KNOWN: OnceLock<u64> = OnceLock::new();
    *KNOWN.get_or_init(|| {
        let Ok(own) = std::fs::File::open("/proc/self/pagemap") else {
            return 0;
        };
        let all = FILE | PRESENT | SWAPPED | ZERO;
        let is_known = |kinds: &u64| scan(own.as_fd(), 0, 4096, *kinds, &mut |_| {}).is_ok();
        [all | GUARD, all].into_iter().find(is_known).unwrap_or(0)
    })
}

/// Reports all pages in `start..end` that have one of `kinds`, by address, in the process whose
/// page map is open at `page_map`: those present at the moment, as the process need not be stopped.
///
/// # Errors
/// `EINVAL` for kinds that are not [`known`], `ENOTTY` from older kernels, `ESRCH` if the process
/// is gone.
pub fn scan(
    page_map: BorrowedFd<'_>,
    start: u64,
    end: u64,
    kinds: u64,
    tell: &mut dyn FnMut(Region),
) -> io::Result<()> {
    let asked = Scan {
        any_of: kinds,
        told: kinds,
        ..Scan::default()
    };
    scan_for(page_map, start, end, &asked, tell)
}

/// Which pages of memory that a [`WriteWatch`](crate::userfault::WriteWatch) watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writes {
    /// Pages written since they were reported with [`Writes::ToldOnce`]; also everything that is
    /// not watched.
    Since,
    /// Watched pages that were written; from now on they count as not written.
    ToldOnce,
    /// Pages that were not written since then.
    None,
}

/// Reports all present pages in `start..end` with these writes.
///
/// # Errors
/// As [`scan`].
pub fn watched(
    page_map: BorrowedFd<'_>,
    start: u64,
    end: u64,
    writes: Writes,
    tell: &mut dyn FnMut(Region),
) -> io::Result<()> {
    let (flags, inverted, all_of) = match writes {
        Writes::Since => (0, 0, WRITTEN),
        Writes::ToldOnce => (WP_MATCHING, 0, WRITTEN),
        Writes::None => (0, WRITTEN, WATCHED | WRITTEN),
    };
    let asked = Scan {
        flags,
        inverted,
        all_of,
        any_of: PRESENT | SWAPPED,
        told: WRITTEN,
        ..Scan::default()
    };
    scan_for(page_map, start, end, &asked, tell)
}

/// Reports all pages in `start..end` that may have been written since the last call, and watches them
/// from now on. Unlike [`watched`] it reports those of shared memory that the kernel has unmapped
/// since, too.
///
/// # Errors
/// `EPERM`: a part is not watched; what was reported before it counts as not written. Else as [`scan`].
pub fn take_written(
    page_map: BorrowedFd<'_>,
    start: u64,
    end: u64,
    tell: &mut dyn FnMut(Region),
) -> io::Result<()> {
    let asked = Scan {
        flags: WP_MATCHING | CHECK_WATCHED,
        all_of: WRITTEN,
        told: WRITTEN,
        ..Scan::default()
    };
    scan_for(page_map, start, end, &asked, tell)
}

/// `asked`: flags and masks.
fn scan_for(
    page_map: BorrowedFd<'_>,
    start: u64,
    end: u64,
    asked: &Scan,
    tell: &mut dyn FnMut(Region),
) -> io::Result<()> {
    let mut regions = [Region::default(); REGIONS];
    let mut at = start;
    while at < end {
        let mut scan = Scan {
            size: size_of::<Scan>() as u64,
            start: at,
            end,
            regions: regions.as_mut_ptr() as u64,
            regions_max: REGIONS as u64,
            walk_end: 0,
            pages_max: 0,
            ..*asked
        };
        // SAFETY: the structure holds its own size, and `regions` is a live local with room for the
        // number that the structure names.
        let told = unsafe { libc::ioctl(page_map.as_raw_fd(), PAGEMAP_SCAN, &raw mut scan) };
        let told = crate::check(told)? as usize;
        regions.iter().take(told).copied().for_each(&mut *tell);
        // The kernel returns how far it has come; it always advances.
        at = scan.walk_end.max(at + 1);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn pages_are_told_in_runs() {
        if known() == 0 {
            eprintln!("NOT RUN: this kernel lacks PAGEMAP_SCAN");
            return;
        }
        let page = 4096;
        let mut map = memmap2::MmapOptions::new()
            .len(2000 * page)
            .map_anon()
            .unwrap();
        let start = map.as_ptr() as u64;
        // Every other page of the first thousand, more runs than one call returns; then some in a
        // row.
        for index in (0..1000).step_by(2).chain(1500..1503) {
            map[index * page] = 1;
        }
        let own = File::open("/proc/self/pagemap").unwrap();
        let mut runs = Vec::new();
        scan(
            own.as_fd(),
            start,
            start + map.len() as u64,
            PRESENT,
            &mut |region| {
                assert_eq!(region.kinds, PRESENT);
                runs.push((
                    (region.start - start) / page as u64,
                    (region.end - start) / page as u64,
                ));
            },
        )
        .unwrap();
        let expected: Vec<(u64, u64)> = (0..1000)
            .step_by(2)
            .map(|index| (index, index + 1))
            .chain([(1500, 1503)])
            .collect();
        assert_eq!(runs, expected);
    }
}
