//! A file as a slice of bytes, mmap(2).
#![allow(unsafe_code, reason = "a mapping of a file")]

use std::fs::File;
use std::io;

/// Maps all of `file` for reading. Nobody may change it meanwhile: reading behind a new end is fatal (SIGBUS).
///
/// # Errors
/// The kernel's.
pub fn of(file: &File) -> io::Result<impl std::ops::Deref<Target = [u8]> + Send + use<>> {
    // SAFETY: the mapping is read-only, and any content is valid for bytes. Callers map files that only their own
    // user may write, and that Homenode replaces but never changes.
    unsafe { memmap2::Mmap::map(file) }
}
