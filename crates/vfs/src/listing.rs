//! The entries of a directory.

use serde::{Deserialize, Serialize};

// Offsets in `struct linux_dirent64`.
const OFFSET: usize = 8;
const LENGTH: usize = 16;
const NAME: usize = 19;

/// Whether a directory may have `name` although its listing lacks it, and what is below changes without notice: ZFS keeps its
/// snapshots in `.zfs`. Other hidden names are on file systems that are not delegated.
pub fn may_be_hidden(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b".zfs")
}

/// All records that getdents64(2) returns for a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing(#[serde(with = "serde_bytes")] pub Vec<u8>);

struct Record<'a> {
    bytes: &'a [u8],
    /// The directory's offset behind it.
    next: u64,
}

fn records(mut rest: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(*rest.get(LENGTH..)?.first_chunk()?));
        let bytes;
        (bytes, rest) = rest.split_at_checked(length).filter(|_| length > NAME)?;
        let next = u64::from_ne_bytes(*bytes[OFFSET..].first_chunk()?);
        Some(Record { bytes, next })
    })
}

impl Listing {
    /// The names, without `.` and `..`.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        records(&self.0)
            .filter_map(|record| record.bytes[NAME..].split(|byte| *byte == 0).next())
            .filter(|name| !matches!(*name, b"" | b"." | b".."))
    }

    /// Returns what getdents64(2) writes at `offset` into `room` bytes, and the new offset. `None`: the offset is not
    /// one of this listing, or the call fails.
    pub(crate) fn read(&self, offset: u64, room: usize) -> Option<(&[u8], u64)> {
        let (mut start, mut next, mut all) = (0, 0, records(&self.0).peekable());
        while next != offset {
            let record = all.next()?;
            (start, next) = (start + record.bytes.len(), record.next);
        }
        let mut end = start;
        while let Some(record) = all.next_if(|record| end - start + record.bytes.len() <= room) {
            (end, next) = (end + record.bytes.len(), record.next);
        }
        (end > start || all.peek().is_none()).then(|| (&self.0[start..end], next))
    }

    /// Appends a record.
    pub fn push(&mut self, name: &[u8], next: u64) {
        let (start, length) = (self.0.len(), (NAME + name.len() + 1).next_multiple_of(8));
        self.0.resize(start + length, 0);
        let record = &mut self.0[start..];
        record[OFFSET..LENGTH].copy_from_slice(&next.to_ne_bytes());
        record[LENGTH..LENGTH + 2].copy_from_slice(&(length as u16).to_ne_bytes());
        record[NAME..NAME + name.len()].copy_from_slice(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_is_read_in_whole_records_from_any_of_its_offsets() {
        let mut listing = Listing::default();
        for (name, next) in [(".", 70), ("one", 30), ("two", 90)] {
            listing.push(name.as_bytes(), next);
        }
        assert_eq!(Vec::from_iter(listing.names()), [b"one", b"two"]);
        let read = |offset, room| {
            listing
                .read(offset, room)
                .map(|(all, next)| (all.len(), next))
        };
        assert_eq!(read(0, 50), Some((48, 30)));
        assert_eq!(read(30, 999), Some((24, 90)));
        assert_eq!(read(90, 0), Some((0, 90)));
        assert_eq!((read(0, 23), read(31, 999)), (None, None));
        assert_eq!(Listing(vec![0; 40]).names().count(), 0);
    }
}
