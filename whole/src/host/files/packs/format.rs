//! The format of a pack: segments, each of which is appended by one write. Pure.
//!
//! ```text
//!  4 bytes   number of records        all numbers are little-endian
//!  8 bytes   checksum of the records
//! 60 bytes   each record: key, digest, length and checksum of the content
//!  n bytes   those contents
//! ```
//!
//! After a crash a file may have any bytes, so nothing is used without its checksum.

use std::hash::{BuildHasher, Hasher};

use super::Key;
use crate::shared::wire::Digest;

const HEADER_BYTES: usize = 12;
const RECORD_BYTES: usize = 60;
/// The length in a record whose content is in another one.
const ELSEWHERE: u32 = u32::MAX;
/// Most records of a segment.
pub(super) const RECORDS_MAX: usize = 4096;

/// Says that a key stands for the content with a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: Key,
    pub(super) digest: Digest,
    /// `None`: another record has the content.
    pub(super) span: Option<Span>,
}

/// Where a content is in its pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) offset: u32,
    pub(super) bytes: u32,
    pub(super) checksum: u64,
}

pub(super) fn checksum(data: &[u8]) -> u64 {
    let mut hasher = foldhash::quality::FixedState::with_seed(1).build_hasher();
    hasher.write(data);
    hasher.finish()
}

/// Returns the segment with these keys and their contents.
pub(super) fn encode<'a>(
    all: impl Iterator<Item = (&'a Key, &'a Digest, Option<&'a [u8]>)> + Clone,
) -> Vec<u8> {
    let mut records = Vec::new();
    for (key, digest, data) in all.clone() {
        let (bytes, sum) = data.map_or((ELSEWHERE, 0), |data| (data.len() as u32, checksum(data)));
        records.extend([&key[..], digest, &bytes.to_le_bytes(), &sum.to_le_bytes()].concat());
    }
    let count = (records.len() / RECORD_BYTES) as u32;
    let mut segment = [
        &count.to_le_bytes()[..],
        &checksum(&records).to_le_bytes(),
        &records,
    ]
    .concat();
    all.filter_map(|(.., data)| data)
        .for_each(|data| segment.extend_from_slice(data));
    segment
}

/// Returns the records of the segment at `offset`, and moves that behind it. `read` fills a buffer from an offset of
/// the pack. `None`: there is no sound segment.
pub(super) fn decode(
    offset: &mut u32,
    read: impl Fn(&mut [u8], u32) -> Option<()>,
) -> Option<Vec<Record>> {
    let mut header = [0; HEADER_BYTES];
    read(&mut header, *offset)?;
    let (count, sum) = header.split_first_chunk()?;
    let count = Some(u32::from_le_bytes(*count) as usize)
        .filter(|count| (1..=RECORDS_MAX).contains(count))?;
    let mut records = vec![0; count * RECORD_BYTES];
    *offset = offset.checked_add(HEADER_BYTES as u32)?;
    read(&mut records, *offset).filter(|()| sum == checksum(&records).to_le_bytes())?;
    *offset = offset.checked_add(records.len() as u32)?;
    let record = |record: &[u8; RECORD_BYTES]| {
        let (key, rest) = record.split_first_chunk()?;
        let (digest, rest) = rest.split_first_chunk()?;
        let (bytes, sum) = rest.split_first_chunk()?;
        let span = Span {
            offset: *offset,
            bytes: u32::from_le_bytes(*bytes),
            checksum: u64::from_le_bytes(sum.try_into().ok()?),
        };
        let span = Some(span).filter(|span| span.bytes != ELSEWHERE);
        *offset = offset.checked_add(span.map_or(0, |span| span.bytes))?;
        Some(Record {
            key: *key,
            digest: *digest,
            span,
        })
    };
    records.as_chunks().0.iter().map(record).collect()
}
