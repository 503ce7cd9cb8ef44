//! The guest's memory, as the marshalling sees it.

/// The address, or part of the range, is not mapped or not accessible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault;

/// Reads and writes the memory of one guest. Addresses are numbers; they come
/// from the guest and may be anything.
pub trait GuestMemory {
    /// Fills `into` as far as the guest's memory is mapped; returns how many
    /// bytes were read from the front, 0 if `at` itself is wild.
    fn read_some(&self, at: u64, into: &mut [u8]) -> usize;

    /// Writes `from` as far as the guest's memory can be written; returns how
    /// many bytes, from the front.
    fn write_some(&self, at: u64, from: &[u8]) -> usize;

    /// Number of the `bytes` from `at` on that could be written now, from the front. May promise
    /// too much, never too little.
    fn writable(&self, at: u64, bytes: u64) -> u64;

    /// Fills `into` from address `at` completely, or fails. After a failure the
    /// content of `into` is unspecified.
    fn read(&self, at: u64, into: &mut [u8]) -> Result<(), Fault> {
        if self.read_some(at, into) == into.len() {
            Ok(())
        } else {
            Err(Fault)
        }
    }

    /// Reads `N` words from address `at`, or fails.
    fn read_words<const N: usize>(&self, at: u64) -> Result<[u64; N], Fault>
    where
        Self: Sized,
    {
        let mut words = [[0; 8]; N];
        self.read(at, words.as_flattened_mut())?;
        Ok(words.map(u64::from_ne_bytes))
    }

    /// Reads the word at address `at`, or fails.
    fn read_word(&self, at: u64) -> Result<u64, Fault> {
        let mut word = [0; 8];
        self.read(at, &mut word).map(|()| u64::from_ne_bytes(word))
    }

    /// Writes `from` to address `at`, or fails. After a failure a prefix may
    /// have been written.
    fn write(&self, at: u64, from: &[u8]) -> Result<(), Fault> {
        if self.write_some(at, from) == from.len() {
            Ok(())
        } else {
            Err(Fault)
        }
    }
}
