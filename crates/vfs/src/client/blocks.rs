//! Content of delegated files that is in the host's memory.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, Range};
use std::sync::Arc;

use foldhash::HashMap;
use rangemap::RangeSet;

use crate::messages::DelegationId;

/// Bytes from which the content of the oldest files is evicted.
const BYTES_MAX: u64 = 128 << 20;

/// Bytes that stay valid when their file is recalled or evicted.
#[derive(Debug, Clone)]
pub struct Piece(Arc<Vec<u8>>, Range<usize>);

impl From<Vec<u8>> for Piece {
    fn from(data: Vec<u8>) -> Piece {
        let all = 0..data.len();
        Piece(Arc::new(data), all)
    }
}

impl Deref for Piece {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[self.1.clone()]
    }
}

#[derive(Default)]
struct Cached {
    /// By offset. They do not overlap, and are evicted whole.
    extents: BTreeMap<u64, Piece>,
    /// Ranges that are here, or have been requested.
    expected: RangeSet<u64>,
    bytes: u64,
    /// Home has been asked for content, so the host has no copy.
    is_remote: bool,
}

#[derive(Default)]
pub(super) struct Blocks {
    files: HashMap<DelegationId, Cached>,
    /// Files in the order in which they got content.
    order: VecDeque<DelegationId>,
    bytes: u64,
}

impl Cached {
    /// Returns the extents that overlap `range`, each with its own range.
    fn overlapping(&self, range: &Range<u64>) -> impl Iterator<Item = (Range<u64>, &Piece)> {
        let before = self.extents.range(..range.start).next_back();
        let all = before.into_iter().chain(self.extents.range(range.clone()));
        all.map(|(at, piece)| (*at..at + piece.len() as u64, piece))
            .filter(|(held, _)| held.end > range.start)
    }
}

impl Blocks {
    /// Adds what is not here of `data`.
    pub(super) fn insert(&mut self, id: DelegationId, offset: u64, mut data: Vec<u8>) {
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.evict(oldest, 0..u64::MAX);
        }
        let range = offset..offset.saturating_add(data.len() as u64);
        if range.is_empty() {
            return;
        }
        if self.order.len() > 2 * self.files.len() + 64 {
            self.order.retain(|id| self.files.contains_key(id));
        }
        let file = self.files.entry(id).or_default();
        if self.order.back() != Some(&id) && file.bytes == 0 {
            self.order.push_back(id);
        }
        let held = RangeSet::from_iter(file.overlapping(&range).map(|(held, _)| held));
        for gap in held.gaps(&range) {
            let part = match (gap.start - offset) as usize..(gap.end - offset) as usize {
                all if all.len() == data.len() => std::mem::take(&mut data),
                part => data[part].to_vec(),
            };
            file.bytes += part.len() as u64;
            self.bytes += part.len() as u64;
            file.extents.insert(gap.start, part.into());
        }
        file.expected.insert(range);
    }

    /// Drops the extents that end within `range`.
    pub(super) fn evict(&mut self, id: DelegationId, range: Range<u64>) {
        let Some(file) = self.files.get_mut(&id) else {
            return;
        };
        let all = file.overlapping(&range).map(|(held, _)| held);
        for held in Vec::from_iter(all.filter(|held| held.end <= range.end)) {
            file.bytes -= held.end - held.start;
            self.bytes -= held.end - held.start;
            file.extents.remove(&held.start);
            file.expected.remove(held);
        }
    }

    /// Returns all content of a file of `size` bytes, if that is here.
    pub(super) fn whole(&self, id: DelegationId, size: u64) -> Option<Vec<Piece>> {
        (size > 0 && self.files.get(&id)?.bytes == size).then(|| self.get(id, &(0..size)))?
    }

    pub(super) fn remove(&mut self, id: DelegationId) {
        self.bytes -= self.files.remove(&id).map_or(0, |file| file.bytes);
    }

    /// Returns the content in `range`, which is not empty, if all of it is here.
    pub(super) fn get(&self, id: DelegationId, range: &Range<u64>) -> Option<Vec<Piece>> {
        let (mut pieces, mut at) = (Vec::new(), range.start);
        for (held, Piece(data, _)) in self.files.get(&id)?.overlapping(range) {
            let end = held.end.min(range.end);
            let part = at.checked_sub(held.start)? as usize..(end - held.start) as usize;
            pieces.push(Piece(Arc::clone(data), part));
            at = end;
        }
        (at == range.end).then_some(pieces)
    }

    /// Whether any content of a file is here, or has been requested.
    pub(super) fn has(&self, id: DelegationId) -> bool {
        self.files.contains_key(&id)
    }

    pub(super) fn is_remote(&self, id: DelegationId) -> bool {
        self.files.get(&id).is_some_and(|file| file.is_remote)
    }

    /// Returns the parts of `range` that are neither here nor requested, and counts them as requested.
    pub(super) fn request(&mut self, id: DelegationId, range: Range<u64>) -> Vec<Range<u64>> {
        if range.is_empty() {
            return Vec::new();
        }
        let file = self.files.entry(id).or_default();
        let gaps = file.expected.gaps(&range).collect();
        file.expected.insert(range);
        file.is_remote = true;
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_returned_only_without_gaps_and_requested_again_after_eviction() {
        let mut blocks = Blocks::default();
        let read = |blocks: &Blocks, range| {
            let pieces = blocks.get(1, &range)?;
            Some(Vec::from_iter(
                pieces.iter().flat_map(|piece| piece.to_vec()),
            ))
        };
        blocks.insert(1, 0, b"abcd".into());
        blocks.insert(1, 6, b"gh".into());
        assert_eq!(read(&blocks, 2..7), None);
        assert_eq!(blocks.request(1, 0..10), [4..6, 8..10]);
        blocks.insert(1, 3, b"def".into());
        assert_eq!(read(&blocks, 2..7), Some(b"cdefg".into()));
        assert_eq!(
            (blocks.whole(1, 8).map(|all| all.len()), blocks.bytes),
            (Some(3), 8)
        );
        blocks.evict(1, 1..5);
        assert_eq!((read(&blocks, 3..5), blocks.bytes), (None, 4));
        assert_eq!(blocks.request(1, 0..12), [0..4, 10..12]);
    }
}
