//! What a program has written to its standard output and error, so that a second run of it does not write that again. Pure.

use std::collections::VecDeque;

/// Most bytes of each stream. A program that prints more ends with its host.
pub(super) const BYTES_MAX: usize = 1 << 20;

/// The bytes of descriptors 1 and 2.
#[derive(Default)]
pub(super) struct Printed([VecDeque<u8>; 2]);

impl Printed {
    fn stream(&mut self, fd: i32) -> Option<&mut VecDeque<u8>> {
        self.0.get_mut(usize::try_from(fd).ok()?.checked_sub(1)?)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(VecDeque::is_empty)
    }

    /// Whether it has digits, as times and random values have.
    pub(super) fn has_numbers(&self) -> bool {
        self.0.iter().flatten().any(u8::is_ascii_digit)
    }

    /// Appends a write of the first run. Returns whether it fits.
    pub(super) fn add(&mut self, fd: i32, data: &[u8]) -> bool {
        let stream = self
            .stream(fd)
            .filter(|stream| stream.len() + data.len() <= BYTES_MAX);
        stream.map(|stream| stream.extend(data)).is_some()
    }

    /// Consumes a write of the second run. Returns how many of its bytes have appeared already; `None`: others have.
    pub(super) fn repeat(&mut self, fd: i32, data: &[u8]) -> Option<usize> {
        let Some(stream) = self.stream(fd) else {
            return Some(0);
        };
        let bytes = stream.len().min(data.len());
        stream
            .drain(..bytes)
            .eq(data[..bytes].iter().copied())
            .then_some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_compared_however_their_writes_are_cut() {
        let mut printed = Printed::default();
        assert!(printed.add(1, b"abc") && printed.add(2, b"x") && printed.add(1, b"d"));
        assert!(!printed.add(1, &vec![0; BYTES_MAX]));
        assert_eq!(printed.repeat(1, b"a"), Some(1));
        assert_eq!(printed.repeat(1, b"bcdef"), Some(3));
        assert_eq!(printed.repeat(3, b"x"), Some(0));
        assert!(!printed.is_empty());
        assert_eq!(printed.repeat(2, b"y"), None);
    }
}
