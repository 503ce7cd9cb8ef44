//! All [output](crate::shared::output) of a detached job. It is in memory until its file has taken it, so a full disk
//! hides nothing from a reader.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;

use sys::thread::lock;

use crate::shared::output;

pub(crate) struct Transcript {
    file: File,
    /// Held while the file is written. Its lock comes before that of the tail.
    writer: Mutex<()>,
    tail: Mutex<Tail>,
}

/// The bytes that the file lacks.
struct Tail {
    offset: u64,
    bytes: Vec<u8>,
}

impl Transcript {
    /// Continues behind what the `file` has.
    pub(crate) fn new(file: File) -> io::Result<Transcript> {
        let tail = Tail {
            offset: file.metadata()?.len(),
            bytes: Vec::new(),
        };
        Ok(Transcript {
            file,
            writer: Mutex::default(),
            tail: Mutex::new(tail),
        })
    }

    pub(crate) fn len(&self) -> u64 {
        let tail = lock(&self.tail);
        tail.offset + tail.bytes.len() as u64
    }

    /// Adds at most [`output::BYTES_MAX`] `bytes` of a `descriptor`.
    pub(crate) fn push(&self, descriptor: u8, bytes: &[u8]) {
        (lock(&self.tail).bytes).extend(output::record(descriptor, bytes));
    }

    /// Writes what the file lacks. It can be repeated after an error.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let _writer = lock(&self.writer);
        let tail = lock(&self.tail);
        let (offset, bytes) = (tail.offset, tail.bytes.clone());
        drop(tail);
        self.file.write_all_at(&bytes, offset)?;
        let mut tail = lock(&self.tail);
        tail.offset += bytes.len() as u64;
        tail.bytes.drain(..bytes.len());
        Ok(())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.flush().and_then(|()| self.file.sync_all())
    }

    /// Returns some of the bytes from `offset` to `end`, which is within the [length](Self::len).
    pub(crate) fn read(&self, offset: u64, end: u64) -> io::Result<Vec<u8>> {
        let tail = lock(&self.tail);
        if let Some(skipped) = offset.checked_sub(tail.offset) {
            let rest = tail.bytes.iter().skip(skipped as usize);
            return Ok(Vec::from_iter(rest.take((end - offset) as usize).copied()));
        }
        let length = (end.min(tail.offset) - offset).min(output::BYTES_MAX as u64);
        drop(tail);
        let mut bytes = vec![0; length as usize];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }
}
