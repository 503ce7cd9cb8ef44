//! Records of a fixed size, of which the newest replaces the oldest. Writers take no lock.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize, fence};

/// Cells of one word for the time and `N` for the record. The time is 0 while a cell is empty or being written, so a reader
/// skips a record whose writer is preempted or killed.
pub(crate) struct Ring<'a, const N: usize> {
    words: &'a [AtomicU64],
    written: AtomicUsize,
}

impl<'a, const N: usize> Ring<'a, N> {
    pub(crate) fn new(words: &'a [AtomicU64]) -> Self {
        let written = 0.into();
        Ring { words, written }
    }

    pub(crate) fn add(&self, time: u64, record: [u64; N]) {
        let index = self.written.fetch_add(1, Relaxed) % (self.words.len() / (N + 1));
        let cell = &self.words[index * (N + 1)..][..=N];
        cell[0].store(0, Relaxed);
        fence(Release);
        for (word, value) in cell[1..].iter().zip(record) {
            word.store(value, Relaxed);
        }
        cell[0].store(time, Release);
    }

    /// Returns the whole records with their times, in no order.
    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, [u64; N])> {
        self.words.chunks_exact(N + 1).filter_map(|cell| {
            let time = cell[0].load(Acquire);
            let record = std::array::from_fn(|index| cell[1 + index].load(Relaxed));
            fence(Acquire);
            (time != 0 && cell[0].load(Relaxed) == time).then_some((time, record))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_whole_records_stay() {
        let words = [const { AtomicU64::new(0) }; 6];
        let ring = Ring::<1>::new(&words);
        (1..=4).for_each(|time| ring.add(time, [time * 10]));
        assert_eq!(
            Vec::from_iter(ring.records()),
            [(4, [40]), (2, [20]), (3, [30])]
        );
        // As a writer leaves it that is killed.
        words[2].store(0, Relaxed);
        assert_eq!(Vec::from_iter(ring.records()), [(4, [40]), (3, [30])]);
    }
}
