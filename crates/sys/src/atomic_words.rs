//! Memory that any thread reads and writes by atomic words, mmap(2).
#![allow(unsafe_code, reason = "a mapping as a slice")]

use std::fs::File;
use std::io;
use std::sync::atomic::AtomicU64;

use memmap2::{MmapOptions, MmapRaw};

/// Maps the first `count` words of `file`, which must have them, for the rest of this process's life. Without a file
/// they are zeros that take no memory until they are written.
///
/// # Errors
/// The kernel's.
pub fn map(file: Option<&File>, count: usize) -> io::Result<&'static [AtomicU64]> {
    let mut options = MmapOptions::new();
    options.len(count * size_of::<AtomicU64>());
    let mapping = std::mem::ManuallyDrop::new(match file {
        Some(file) => options.map_raw(file)?,
        None => MmapRaw::from(options.map_anon()?),
    });
    // SAFETY: the mapping has that length, is aligned to a page, and is never unmapped. Any content is valid for atomics,
    // also one that another process changes.
    Ok(unsafe { std::slice::from_raw_parts(mapping.as_ptr().cast(), count) })
}
