//! Contents of the pages of an image that is restored.

use std::io;

/// Most bytes that are read from a store at a time.
const PIECE_BYTES: usize = 1 << 20;

/// Fills a buffer with what a process has at an address.
pub type ReadAt<'a> = &'a dyn Fn(u64, &mut [u8]) -> io::Result<()>;

/// Where the contents are.
#[derive(Clone, Copy)]
pub enum Pages<'a> {
    /// In memory, in the order of the image's runs.
    Bytes(&'a [u8]),
    /// In a store that is read piece by piece, so that they are never in memory twice.
    Stored(ReadAt<'a>),
}

impl<'a, T: AsRef<[u8]> + ?Sized> From<&'a T> for Pages<'a> {
    fn from(bytes: &'a T) -> Pages<'a> {
        Pages::Bytes(bytes.as_ref())
    }
}

impl Pages<'_> {
    /// Whether they may be those of an image with so many `bytes` of pages.
    pub(crate) fn fit(&self, bytes: u64) -> bool {
        match self {
            Pages::Bytes(all) => all.len() as u64 == bytes,
            Pages::Stored(_) => true,
        }
    }

    /// Returns the first of the `bytes` at address `at`, or all. They lie at `offset` in the order of the runs.
    pub(crate) fn piece<'b>(
        &'b self,
        (at, offset): (u64, usize),
        bytes: usize,
        buffer: &'b mut Vec<u8>,
    ) -> io::Result<&'b [u8]> {
        match self {
            Pages::Bytes(all) => Ok(&all[offset..offset + bytes]),
            Pages::Stored(read) => {
                sys::buffer::resize(buffer, bytes.min(PIECE_BYTES));
                read(at, buffer).map(|()| &buffer[..])
            }
        }
    }
}
