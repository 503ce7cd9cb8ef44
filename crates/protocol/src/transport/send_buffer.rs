//! The bytes of a stream that may have to be sent again: those of a lasting lane, and those of a tunnel over ssh. Pure.

use std::collections::VecDeque;

/// Bytes that were added together, and what their sender notes about them.
pub struct Part<T> {
    /// The bytes.
    pub bytes: Vec<u8>,
    /// The sender's note.
    pub note: T,
}

/// The end of a stream, from the first part that its receiver may lack. A *place* counts bytes from the start of the stream.
pub struct SendBuffer<T> {
    parts: VecDeque<Part<T>>,
    /// Place of the first byte in `parts`, of the next one to be written, and of the end.
    start: u64,
    written: u64,
    end: u64,
}

impl<T> Default for SendBuffer<T> {
    fn default() -> Self {
        SendBuffer {
            parts: VecDeque::new(),
            start: 0,
            written: 0,
            end: 0,
        }
    }
}

impl<T> SendBuffer<T> {
    /// Returns the place of the first byte that is kept.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Returns the place of the next byte to be written.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Returns the place of the next byte to be added.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Returns the number of bytes that are kept.
    pub fn kept_bytes(&self) -> u64 {
        self.end - self.start
    }

    /// Whether not all has been written.
    pub fn has_rest(&self) -> bool {
        self.written < self.end
    }

    /// Whether everything from `place` on is kept.
    pub fn has(&self, place: u64) -> bool {
        (self.start..=self.end).contains(&place)
    }

    /// Adds a part.
    pub fn push(&mut self, bytes: Vec<u8>, note: T) {
        self.end += bytes.len() as u64;
        self.parts.push_back(Part { bytes, note });
    }

    /// Adds `bytes` to the last part, unless that would get longer than `most`. Returns whether they were added.
    pub fn join(&mut self, bytes: &[u8], most: usize) -> bool {
        let Some(last) = self
            .parts
            .back_mut()
            .filter(|last| last.bytes.len() + bytes.len() <= most)
        else {
            return false;
        };
        last.bytes.extend_from_slice(bytes);
        self.end += bytes.len() as u64;
        true
    }

    /// Takes the first part out, if the receiver has all of it by having all before `place`.
    pub fn release(&mut self, place: u64) -> Option<Part<T>> {
        let first = self
            .parts
            .pop_front_if(|first| self.start + first.bytes.len() as u64 <= place)?;
        self.start += first.bytes.len() as u64;
        self.written = self.written.max(self.start);
        Some(first)
    }

    /// Returns the bytes that have not been written, part by part, with their notes.
    pub fn rest(&mut self) -> impl ExactSizeIterator<Item = (&[u8], &mut T)> {
        // Search from the end: mostly only the last part is left, behind many that are kept.
        let (mut first, mut place) = (self.parts.len(), self.end);
        while place > self.written {
            first -= 1;
            place -= self.parts[first].bytes.len() as u64;
        }
        let mut done = (self.written - place) as usize;
        let parts = self.parts.range_mut(first..);
        parts.map(move |Part { bytes, note }| (&bytes[std::mem::take(&mut done)..], note))
    }

    /// Has writing go on at `place`, or at the nearest place that is kept.
    pub fn seek(&mut self, place: u64) {
        self.written = place.clamp(self.start, self.end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rest(buffer: &mut SendBuffer<()>) -> Vec<Vec<u8>> {
        buffer.rest().map(|(bytes, ())| bytes.to_vec()).collect()
    }

    #[test]
    fn writing_goes_on_from_any_place_that_is_kept() {
        let mut buffer = SendBuffer::default();
        buffer.push(b"ab".to_vec(), ());
        assert!(buffer.join(b"c", 3) && !buffer.join(b"d", 3));
        buffer.push(b"de".to_vec(), ());
        buffer.seek(4);
        assert_eq!(rest(&mut buffer), [b"e"]);
        assert!(
            buffer.release(2).is_none(),
            "the receiver lacks a byte of it"
        );
        buffer.seek(1);
        assert_eq!(rest(&mut buffer), [b"bc", b"de"]);
        assert!(buffer.release(4).is_some() && buffer.release(4).is_none());
        assert_eq!(rest(&mut buffer), [b"de"]);
        assert!(!buffer.has(2) && buffer.has(5) && !buffer.has(6));
    }
}
