//! Calls that only ask: of a thread that is stopped, one at a time, or of one that runs the stub,
//! all at once.

use std::io;

use super::Injector;
use super::batches::Maker;
use crate::ImageError;

/// Room for the answer to one call: more than a `struct rusage`.
const ANSWER_BYTES: usize = 256;

/// A thread that makes calls and gives their results.
pub(crate) trait Answers {
    /// Result of a call, or -errno.
    fn call(&mut self, nr: i64, args: &[u64]) -> io::Result<i64>;

    /// The first `N` words that a call writes; its argument `at` is the address for them.
    fn words<const N: usize>(&mut self, nr: i64, args: &[u64], at: usize) -> io::Result<[u64; N]>;
}

impl Answers for Injector {
    fn call(&mut self, nr: i64, args: &[u64]) -> io::Result<i64> {
        Injector::call(self, nr, args)
    }

    fn words<const N: usize>(&mut self, nr: i64, args: &[u64], at: usize) -> io::Result<[u64; N]> {
        Injector::words(self, nr, args, at)
    }
}

/// The calls of one batch. At first they are collected, and all results are zeros; then the same
/// calls get their results.
pub(crate) struct Batch<'a, 'b> {
    maker: &'a mut Maker<'b>,
    results: Option<Vec<i64>>,
    asked: usize,
}

impl Batch<'_, '_> {
    fn next(&mut self, nr: i64, args: &[u64]) -> i64 {
        let index = self.asked;
        self.asked += 1;
        match &self.results {
            Some(results) => results.get(index).copied().unwrap_or(0),
            None => {
                self.maker.add(nr, args, "ask a process about itself");
                0
            }
        }
    }
}

impl Answers for Batch<'_, '_> {
    fn call(&mut self, nr: i64, args: &[u64]) -> io::Result<i64> {
        Ok(self.next(nr, args))
    }

    fn words<const N: usize>(&mut self, nr: i64, args: &[u64], at: usize) -> io::Result<[u64; N]> {
        const { assert!(N * 8 <= ANSWER_BYTES) };
        let offset = self.asked * ANSWER_BYTES;
        let mut six = [0; 6];
        six[..args.len()].copy_from_slice(args);
        six[at] = self.maker.data_address() + offset as u64;
        let result = self.next(nr, &six);
        if result < 0 {
            return Err(io::Error::from_raw_os_error(-result as i32));
        }
        let (words, _) = self.maker.mailbox.data()[offset..offset + ANSWER_BYTES].as_chunks::<8>();
        Ok(std::array::from_fn(|index| {
            u64::from_ne_bytes(words[index])
        }))
    }
}

impl Maker<'_> {
    /// Makes the calls of `ask` as one batch. `ask` runs twice, and makes the same calls whatever
    /// their results are.
    ///
    /// # Errors
    /// That of `ask`, or the process has ended.
    pub(crate) fn ask<T>(
        &mut self,
        ask: impl Fn(&mut Batch<'_, '_>) -> io::Result<T>,
    ) -> Result<T, ImageError> {
        let tid = self.tid;
        let pass = |maker: &mut Self, results| {
            let mut batch = Batch {
                maker,
                results,
                asked: 0,
            };
            ask(&mut batch).map_err(ImageError::step("ask a process about itself", tid))
        };
        pass(self, None)?;
        let results = self.try_all()?;
        pass(self, Some(results))
    }
}
