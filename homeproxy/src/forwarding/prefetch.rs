//! Prefetch: read-only calls that a guest will probably make next. The deputy makes them behind the
//! call that they came with, in the same batch.

use std::time::{Duration, Instant};

use image::deputy::GEOMETRY;
use protocol::messages::prefetch::{self, ANSWER_BYTES_MAX};
use smallvec::SmallVec;
use sys::window::{BATCH_CALLS_MAX, Call, Slot};
use syscalls::read_only::only_looks;
use syscalls::wire::{Malformed, WireCall};

/// Most bytes of a slot's data that all guesses may use, and the call before them.
const ALL_BYTES_MAX: usize = 256 << 10;
const CALL_BYTES_MAX: usize = 64 << 10;
const _: () = assert!(CALL_BYTES_MAX + ALL_BYTES_MAX < GEOMETRY.data_bytes / 2);
/// Calls that may precede them in the batch: the call, and four that look at its file.
const BEFORE_MAX: usize = 5;
const _: () = assert!(prefetch::GUESSES_MAX + BEFORE_MAX <= BATCH_CALLS_MAX);
/// If guesses take longer than [`SLOW`] this many times in a row, none are made for a while: the
/// file system is slow. A single delay may have another cause.
const SLOW: Duration = Duration::from_millis(2);
const SLOW_MAX: u32 = 4;
/// For how many calls none are made then.
const LEFT_ALONE: u32 = 256;

/// Calls that a deputy makes in one go; mostly few.
pub(crate) type Batch = SmallVec<[Call; 4]>;

/// Guesses that came with a call.
#[derive(Default)]
pub(crate) struct Guesses<'a> {
    calls: Vec<WireCall<'a>>,
    /// Offset of each in the slot's data.
    places: Vec<usize>,
    /// Result of each.
    results: Vec<i64>,
}

impl<'a> Guesses<'a> {
    /// Decodes them.
    ///
    /// # Errors
    /// One is no call, or not read-only.
    pub(crate) fn parse(encoded: &[&'a [u8]]) -> Result<Guesses<'a>, Malformed> {
        let mut calls = Vec::with_capacity(encoded.len());
        for guess in encoded {
            let call = WireCall::parse(guess)?;
            if !only_looks(call.nr, &call.args) || call.wants_own_mapping() {
                return Err(Malformed("a guess that does not only look"));
            }
            calls.push(call);
        }
        Ok(Guesses {
            calls,
            ..Guesses::default()
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Whether any has been made.
    pub(crate) fn are_made(&self) -> bool {
        !self.results.is_empty()
    }

    /// Copies them into a slot's `data` from offset `from` on, which is at `base` in the deputy,
    /// and appends them to its batch.
    pub(crate) fn place(&mut self, from: usize, data: &mut [u8], base: u64, batch: &mut Batch) {
        self.places.clear();
        self.results.clear();
        if from > CALL_BYTES_MAX {
            return;
        }
        let mut at = from.next_multiple_of(8);
        for call in &self.calls {
            let end = at + call.space_bytes();
            if end > from + ALL_BYTES_MAX || call.space_bytes() > ANSWER_BYTES_MAX {
                break;
            }
            let args = call.place(&mut data[at..end], base + at as u64);
            let nr = u64::from(call.nr);
            batch.push(Call { nr, args });
            self.places.push(at);
            at = end.next_multiple_of(8);
        }
    }

    /// Takes the results from a finished batch, in which they began at `position`.
    pub(crate) fn made(&mut self, slot: &Slot, position: usize) {
        let made = self.places.len();
        let results = (position..position + made).map(|position| slot.result(position));
        self.results = results.collect();
    }

    /// Appends their answers to `out`.
    pub(crate) fn collect(&self, data: &[u8], out: &mut Vec<u8>) {
        let made = self.calls.iter().zip(&self.places).zip(&self.results);
        for ((call, at), result) in made {
            let space = &data[*at..at + call.space_bytes()];
            prefetch::push_answer(*result, out, |out| call.collect(*result, space, out));
        }
    }
}

/// Decides whether a lane's guesses are made: not where that is slow.
#[derive(Default)]
pub(crate) struct Willing {
    left_alone: u32,
    /// Number of slow batches in a row.
    slow: u32,
}

impl Willing {
    /// Whether to make the guesses that came with a call. Called for each such call.
    pub(crate) fn is(&mut self) -> bool {
        self.left_alone = self.left_alone.saturating_sub(1);
        self.left_alone == 0
    }

    /// Learns from a finished batch with guesses that began at `since`.
    pub(crate) fn learn(&mut self, since: Instant) {
        self.slow = if since.elapsed() > SLOW {
            self.slow + 1
        } else {
            0
        };
        if self.slow == SLOW_MAX {
            (self.left_alone, self.slow) = (LEFT_ALONE, 0);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test ends at the first failure")]
mod tests {
    use syscalls::marshal::Marshalled;
    use syscalls::memory::GuestMemory;

    use super::*;

    struct Paths;

    impl GuestMemory for Paths {
        fn read_some(&self, _: u64, into: &mut [u8]) -> usize {
            into.fill(0);
            into.len()
        }
        fn write_some(&self, _: u64, from: &[u8]) -> usize {
            from.len()
        }
        fn writable(&self, _: u64, bytes: u64) -> u64 {
            bytes
        }
    }

    fn encoded(nr: i64) -> Vec<u8> {
        let mut call = Marshalled::new();
        let row = syscalls::row(nr as u32).unwrap();
        call.marshal(row, &[0x1000, 0x2000, 100, 0, 0, 0], &Paths)
            .unwrap();
        let mut bytes = Vec::new();
        call.encode(&mut bytes);
        bytes
    }

    #[test]
    fn only_what_looks_is_made() {
        let (look, change) = (encoded(libc::SYS_readlink), encoded(libc::SYS_unlink));
        assert!(Guesses::parse(&[&look, &change]).is_err());
        let mut guesses = Guesses::parse(&[&look, &look]).unwrap();
        let (mut data, mut batch) = (vec![0; 4096], Batch::new());
        guesses.place(13, &mut data, 0x10_0000, &mut batch);
        assert_eq!(batch.len(), 2);
        assert_eq!(batch[0].nr, libc::SYS_readlink as u64);
        assert_eq!(batch[0].args[0], 0x10_0010);
        assert!(batch[1].args[0] > batch[0].args[0]);
    }

    #[test]
    fn none_is_made_behind_a_large_call() {
        let look = encoded(libc::SYS_readlink);
        let mut guesses = Guesses::parse(&[&look]).unwrap();
        let (mut data, mut batch) = (vec![0; 4096], Batch::new());
        guesses.place(GEOMETRY.data_bytes - 8, &mut data, 0x10_0000, &mut batch);
        assert!(batch.is_empty() && !guesses.are_made());
    }

    #[test]
    fn slow_calls_are_not_prefetched() {
        let mut willing = Willing::default();
        assert!(willing.is());
        let slow = Instant::now() - SLOW * 2;
        (1..SLOW_MAX).for_each(|_| willing.learn(slow));
        willing.learn(Instant::now());
        (1..SLOW_MAX).for_each(|_| willing.learn(slow));
        assert!(willing.is());
        willing.learn(slow);
        assert!(!willing.is());
        assert!((0..LEFT_ALONE).any(|_| willing.is()));
    }
}
