//! One side's copy of a shared object, and what the other side has of it.
//!
//! Home and a host write their copies independently, and tell each other which bytes have changed
//! (`protocol::messages::shared_objects`). Where both have written the same byte, what home had
//! received first counts last, on both sides.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use protocol::messages::shared_objects::{BLOCK_BYTES, Changes};
use sys::segments::Attached;

/// Most bytes of a copy. It lacks those behind them, until home has recalled the guests.
pub const COPY_BYTES_MAX: usize = 256 << 20;

/// Contents of a copy.
#[derive(Clone)]
pub enum Contents {
    /// Those of a file.
    File(Arc<File>),
    /// Those of a System V segment.
    Segment(Arc<Attached>),
}

impl Contents {
    /// Returns the present length in bytes.
    ///
    /// # Errors
    /// Those of fstat(2).
    pub fn bytes(&self) -> io::Result<u64> {
        match self {
            Contents::File(file) => Ok(file.metadata()?.len()),
            Contents::Segment(segment) => Ok(segment.bytes()),
        }
    }

    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize> {
        match self {
            Contents::File(file) => file.read_at(into, at),
            Contents::Segment(segment) => segment.read_at(into, at),
        }
    }

    /// Writes `from` at offset `at`.
    ///
    /// # Errors
    /// The contents may only be read, or the disk is full.
    pub fn write_all_at(&self, from: &[u8], at: u64) -> io::Result<()> {
        match self {
            Contents::File(file) => file.write_all_at(from, at),
            Contents::Segment(segment) => segment.write_all_at(from, at),
        }
    }

    /// Writes the `parts` of `data`, which begins at offset `at`.
    fn write_parts(&self, at: u64, data: &[u8], parts: &[Range<usize>]) -> io::Result<()> {
        /// From so many parts on a mapping is faster than a call for each. A linker's output has thousands in a block.
        const MANY: usize = 16;
        match self {
            Contents::File(file)
                if parts.len() >= MANY && sys::scatter::write(file, at, data, parts).is_ok() =>
            {
                Ok(())
            }
            // After a failure of the mapping these calls tell the reason.
            _ => parts.iter().try_for_each(|part| {
                self.write_all_at(&data[part.clone()], at + part.start as u64)
            }),
        }
    }

    /// Returns where the next data begin, from `at` on: what lies between was never written. `None`: there
    /// are none.
    fn next_data(&self, at: u64) -> Option<u64> {
        let file = match self {
            Contents::File(file) => file,
            Contents::Segment(segment) => return segment.next_written(at),
        };
        match lseek(file.as_fd(), at as i64, Whence::SeekData) {
            Ok(found) => Some(found as u64),
            Err(Errno::ENXIO) => None,
            Err(_) => Some(at),
        }
    }

    /// Reads until the block is full or the contents end.
    ///
    /// # Errors
    /// Those of pread(2).
    pub fn read_block(&self, block: &mut [u8], at: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < block.len() {
            match self.read_at(&mut block[done..], at + done as u64) {
                Ok(0) => break,
                Ok(bytes) => done += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }
}

/// A copy of an object.
pub struct ObjectCopy {
    contents: Contents,
    /// Contents as the other side has them.
    twin: Vec<u8>,
    /// For each block of the twin, whether it may have other bytes than zeros.
    is_filled: Vec<bool>,
    /// For each block of the twin, whether the copy may differ from it.
    is_suspect: Vec<bool>,
    /// Bytes that were compared since they were asked for.
    compared: u64,
}

impl ObjectCopy {
    /// Wraps `contents`, of which the other side has nothing yet.
    pub fn new(contents: Contents) -> ObjectCopy {
        ObjectCopy {
            contents,
            twin: Vec::new(),
            is_filled: Vec::new(),
            is_suspect: Vec::new(),
            compared: 0,
        }
    }

    /// The contents themselves.
    pub fn contents(&self) -> &Contents {
        &self.contents
    }

    /// The file that has the contents, unless a segment does.
    pub fn file(&self) -> Option<&Arc<File>> {
        match &self.contents {
            Contents::File(file) => Some(file),
            Contents::Segment(_) => None,
        }
    }

    /// Uses `contents` from now on, another way to the same.
    pub fn reopen(&mut self, contents: Contents) {
        self.contents = contents;
    }

    /// Length in bytes when it was last compared.
    pub fn bytes(&self) -> u64 {
        self.twin.len() as u64
    }

    /// Returns how many bytes were compared since the last call.
    pub fn take_compared(&mut self) -> u64 {
        std::mem::take(&mut self.compared)
    }

    /// Everything may have been written in this copy since the last comparison.
    pub fn suspect_all(&mut self) {
        self.is_suspect.fill(true);
    }

    /// These bytes may have been written in this copy since the last comparison.
    pub fn suspect(&mut self, bytes: Range<u64>) {
        let first = (bytes.start / BLOCK_BYTES as u64) as usize;
        let end = bytes.end.div_ceil(BLOCK_BYTES as u64) as usize;
        let suspects = self.is_suspect.iter_mut().take(end).skip(first);
        suspects.for_each(|is_suspect| *is_suspect = true);
    }

    /// Cuts or extends the copy, as the other side has done.
    ///
    /// # Errors
    /// ftruncate(2) has failed, or these are more than [`COPY_BYTES_MAX`].
    pub fn resize(&mut self, bytes: u64) -> io::Result<()> {
        if bytes > COPY_BYTES_MAX as u64 {
            return Err(io::Error::other(format!("{bytes} bytes are too many")));
        }
        if bytes != self.bytes() {
            if let Contents::File(file) = &self.contents {
                file.set_len(bytes)?;
            }
            self.resize_twin(bytes as usize);
        }
        Ok(())
    }

    fn resize_twin(&mut self, bytes: usize) {
        if bytes > self.twin.capacity() {
            // Fresh zeros cost nothing.
            let mut twin = vec![0; bytes];
            twin[..self.twin.len()].copy_from_slice(&self.twin);
            self.twin = twin;
        } else {
            sys::buffer::resize(&mut self.twin, bytes);
        }
        let blocks = bytes.div_ceil(BLOCK_BYTES);
        self.is_filled.resize(blocks, false);
        // The last block has been cut, or has become longer.
        let whole = self.is_suspect.len().min(blocks).saturating_sub(1);
        self.is_suspect.truncate(whole);
        self.is_suspect.resize(blocks, true);
    }

    /// Returns what was written in this copy since the last call, and assumes that the other side
    /// gets it.
    ///
    /// # Errors
    /// As [`suspected_changes`](Self::suspected_changes).
    pub fn changes(&mut self) -> io::Result<Vec<Changes>> {
        self.suspect_all();
        self.suspected_changes()
    }

    /// As [`changes`](Self::changes), but compares only what is [suspected](Self::suspect).
    ///
    /// # Errors
    /// The copy cannot be read. What was found before that place is returned first; the rest stays
    /// suspected.
    pub fn suspected_changes(&mut self) -> io::Result<Vec<Changes>> {
        let end = self.contents.bytes()?.min(COPY_BYTES_MAX as u64) as usize;
        if end != self.twin.len() {
            self.resize_twin(end);
        }
        let mut buffer = [0; BLOCK_BYTES];
        let mut found = Vec::new();
        // Where the last hole ends that was looked for.
        let mut hole_end = 0;
        let states = self.is_filled.iter_mut().zip(&mut self.is_suspect);
        let blocks = self.twin.chunks_mut(BLOCK_BYTES).zip(states).enumerate();
        for (index, (old, (is_filled, is_suspect))) in blocks.filter(|(_, (_, (_, is)))| **is) {
            let at = (index * BLOCK_BYTES) as u64;
            let next = at + old.len() as u64;
            if !*is_filled {
                if hole_end < next {
                    hole_end = self.contents.next_data(at).unwrap_or(u64::MAX);
                }
                if hole_end >= next {
                    *is_suspect = false;
                    continue;
                }
                *is_filled = true;
            }
            // A file that is cut meanwhile has zeros there, until the next comparison.
            let block = &mut buffer[..old.len()];
            let read = match self.contents.read_block(block, at) {
                Ok(read) => read,
                // The twin has these changes already: they would be lost.
                Err(_) if !found.is_empty() => return Ok(found),
                Err(error) => return Err(error),
            };
            block[read..].fill(0);
            *is_suspect = false;
            self.compared += old.len() as u64;
            if let Some(changes) = Changes::between(at, old, block) {
                old.copy_from_slice(block);
                found.push(changes);
                // It may be a hole again.
                *is_filled = block.iter().any(|byte| *byte != 0);
            }
        }
        Ok(found)
    }

    /// Writes what the other side has written. A byte that was written here since the last
    /// comparison, or that `is_newer` here by its offset, keeps its value.
    ///
    /// # Errors
    /// The copy cannot be written: the disk is full.
    pub fn take_over(
        &mut self,
        changes: &Changes,
        is_newer: impl Fn(u64) -> bool,
    ) -> io::Result<()> {
        // Bytes behind the end are lost, as in a mapping of a file that was cut.
        let end = self.contents.bytes()?.min(self.bytes());
        let within = changes.pieces().filter(|(at, _)| *at < end);
        let pieces: Vec<_> = within
            .map(|(at, piece)| (at as usize, &piece[..piece.len().min((end - at) as usize)]))
            .collect();
        let spans = pieces.iter().map(|(at, piece)| (*at, at + piece.len()));
        let Some((from, to)) = spans.reduce(|all, one| (all.0.min(one.0), all.1.max(one.1))) else {
            return Ok(());
        };
        self.is_filled[from / BLOCK_BYTES..to.div_ceil(BLOCK_BYTES)].fill(true);
        let mut now = vec![0; to - from];
        if self.contents.read_block(&mut now, from as u64)? < now.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let twin = &mut self.twin[from..to];
        let former = twin.to_vec();
        let mut taken: Vec<Range<usize>> = Vec::new();
        let bytes = pieces
            .iter()
            .flat_map(|(at, piece)| (at - from..).zip(*piece));
        for (index, byte) in bytes.filter(|(index, _)| !is_newer((from + index) as u64)) {
            twin[index] = *byte;
            match taken.last_mut() {
                _ if now[index] != former[index] => {}
                Some(last) if last.end == index => last.end += 1,
                _ => taken.push(index..index + 1),
            }
        }
        let written = self.contents.write_parts(from as u64, twin, &taken);
        if written.is_err() {
            // Otherwise what is still there would look as if it were written here, and replace what the other side has.
            let is_read = self.contents.read_block(&mut now, from as u64).is_ok();
            for part in taken {
                twin[part.clone()].copy_from_slice(if is_read {
                    &now[part]
                } else {
                    &former[part]
                });
            }
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    fn copy(content: &[u8]) -> ObjectCopy {
        let file = sys::memfd::create(c"copy").unwrap();
        file.write_all_at(content, 0).unwrap();
        let mut copy = ObjectCopy::new(Contents::File(Arc::new(file)));
        copy.changes().unwrap();
        copy
    }

    fn file(copy: &ObjectCopy) -> &File {
        copy.file().unwrap()
    }

    fn content(copy: &ObjectCopy) -> Vec<u8> {
        let mut bytes = vec![0; copy.contents().bytes().unwrap() as usize];
        file(copy).read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    #[test]
    fn both_sides_write_and_have_the_same_in_the_end() {
        let (mut home, mut host) = (copy(b"0123456789"), copy(b"0123456789"));
        file(&home).write_all_at(b"H", 3).unwrap();
        file(&host).write_all_at(b"GG", 4).unwrap();
        for changes in home.changes().unwrap() {
            host.take_over(&changes, |_| false).unwrap();
        }
        for changes in host.changes().unwrap() {
            home.take_over(&changes, |_| false).unwrap();
        }
        assert_eq!(content(&home), b"012HGG6789");
        assert_eq!(content(&host), b"012HGG6789");
        assert!(home.changes().unwrap().is_empty() && host.changes().unwrap().is_empty());
    }

    #[test]
    fn what_was_written_here_since_is_kept_and_told() {
        let (mut home, mut host) = (copy(b"aaaa"), copy(b"aaaa"));
        file(&home).write_all_at(b"hhh", 0).unwrap();
        let changes = home.changes().unwrap();
        file(&host).write_all_at(b"g", 1).unwrap();
        host.take_over(&changes[0], |at| at == 2).unwrap();
        assert_eq!(content(&host), b"hgaa");
        let back = host.changes().unwrap();
        let pieces: Vec<_> = back.iter().flat_map(Changes::pieces).collect();
        assert_eq!(pieces, [(1, &b"g"[..])]);
    }

    #[test]
    fn what_cannot_be_written_here_stays_there() {
        let (mut home, mut host) = (copy(b"0123"), copy(b"0123"));
        let reader = File::open(format!("/proc/self/fd/{}", file(&home).as_raw_fd()));
        home.reopen(Contents::File(Arc::new(reader.unwrap())));
        file(&host).write_all_at(b"GG", 1).unwrap();
        for changes in host.changes().unwrap() {
            home.take_over(&changes, |_| false).unwrap_err();
        }
        assert!(home.changes().unwrap().is_empty());
        assert_eq!(content(&host), b"0GG3");
    }

    #[test]
    fn only_what_is_suspected_is_compared() {
        let block = BLOCK_BYTES as u64;
        let mut copy = copy(&vec![1; 3 * BLOCK_BYTES]);
        copy.take_compared();
        for at in [5, block + 5, 2 * block + 5] {
            file(&copy).write_all_at(b"x", at).unwrap();
        }
        assert!(copy.suspected_changes().unwrap().is_empty());
        copy.suspect(block - 1..block + 1);
        assert_eq!(copy.suspected_changes().unwrap().len(), 2);
        assert_eq!(copy.take_compared(), 2 * block);
        // The part that is new is read, too.
        copy.resize(3 * block + 1).unwrap();
        assert_eq!(copy.suspected_changes().unwrap().len(), 1);
    }

    #[test]
    fn nothing_is_written_behind_the_end_of_a_file_that_was_cut() {
        let (mut home, mut host) = (copy(&[0; 9000]), copy(&[0; 9000]));
        file(&host).write_all_at(&[1; 9000], 0).unwrap();
        file(&home).set_len(10).unwrap();
        for changes in host.changes().unwrap() {
            home.take_over(&changes, |_| false).unwrap();
        }
        assert_eq!(content(&home), [1; 10]);
        home.changes().unwrap();
        assert_eq!(home.bytes(), 10);
    }

    #[test]
    fn what_was_never_written_is_not_read() {
        let far = 9 * BLOCK_BYTES as u64;
        let (mut home, mut host) = (copy(b""), copy(b""));
        file(&home).set_len(far + 100).unwrap();
        file(&home).write_all_at(b"far", far).unwrap();
        let changes = home.changes().unwrap();
        assert_eq!((changes.len(), home.take_compared()), (1, 100));
        host.resize(home.bytes()).unwrap();
        host.take_over(&changes[0], |_| false).unwrap();
        assert_eq!(content(&host), content(&home));
        assert!(host.changes().unwrap().is_empty());
        // A part that has no data any more is zeros.
        file(&home).set_len(0).unwrap();
        file(&home).set_len(far + 100).unwrap();
        let changes = home.changes().unwrap();
        host.take_over(&changes[0], |_| false).unwrap();
        assert_eq!(content(&host), content(&home));
        home.take_compared();
        assert!(home.changes().unwrap().is_empty());
        assert_eq!(home.take_compared(), 0);
    }
}
