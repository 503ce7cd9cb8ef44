//! Writes [held output](super::held_output) that has been released. A thread of its own does: a terminal may be stopped, and
//! others may have filled a pipe. Until it is done, the process has no further effect.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use sys::thread::{SMALL_STACK_BYTES, lock};

use super::subject::Subject;
use crate::process::write_errors::WriteErrors;
use crate::user_message;

/// Time between two attempts to write to a full descriptor that another process has made nonblocking.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// A copy of a descriptor of process `pid`.
pub(super) struct Stream {
    pub(super) pid: i32,
    pub(super) file: Arc<File>,
    pub(super) is_file: bool,
    pub(super) errors: Arc<WriteErrors>,
}

/// One write. It stays one: it may be atomic, pipe(7).
pub(super) struct Piece {
    pub(super) stream: Arc<Stream>,
    /// `None`: at the offset of the descriptor.
    pub(super) at: Option<u64>,
    pub(super) data: Vec<u8>,
}

/// The released output of one process.
#[derive(Default)]
pub(crate) struct OutputWriter {
    /// `None`: all is written.
    queue: Mutex<Option<VecDeque<Piece>>>,
    drained: Condvar,
}

impl OutputWriter {
    pub(super) fn release(self: &Arc<Self>, pieces: Vec<Piece>) {
        let mut queue = lock(&self.queue);
        let has_writer = queue.is_some();
        queue.get_or_insert_default().extend(pieces);
        drop(queue);
        let own = Arc::clone(self);
        let spawn = || sys::thread::spawn("held-output", SMALL_STACK_BYTES, move || own.drain());
        if !has_writer && spawn().is_err() {
            self.drain();
        }
    }

    fn drain(&self) {
        while let Some(piece) = self.next() {
            piece.write();
        }
        self.drained.notify_all();
    }

    fn next(&self) -> Option<Piece> {
        let mut queue = lock(&self.queue);
        queue.take_if(|queue| queue.is_empty());
        queue.as_mut()?.pop_front()
    }

    /// Waits at most `timeout` until all is written. Returns whether it is.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let waited = self
            .drained
            .wait_timeout_while(lock(&self.queue), timeout, |queue| queue.is_some());
        waited.is_ok_and(|(queue, _)| queue.is_none())
    }
}

impl Piece {
    /// A write that the host of `deputy` has answered.
    pub(super) fn deferred(
        deputy: Subject<'_>,
        file: Arc<File>,
        at: Option<u64>,
        data: Vec<u8>,
    ) -> Piece {
        let is_file = file.metadata().is_ok_and(|meta| meta.is_file());
        let stream = Stream {
            pid: deputy.pid,
            file,
            is_file,
            errors: Arc::clone(deputy.write_errors),
        };
        Piece {
            stream: Arc::new(stream),
            at,
            data,
        }
    }

    /// After an error of a pipe or a terminal the data are lost, as they are natively when the reader ends before it has read
    /// them. The process gets the error from a later write.
    fn write(self) {
        let (stream, mut data) = (&*self.stream, self.data.as_slice());
        while !data.is_empty() {
            let written = match self.at {
                Some(at) => stream.file.write_at(
                    data,
                    at.saturating_add((self.data.len() - data.len()) as u64),
                ),
                None => (&*stream.file).write(data),
            };
            match written {
                Ok(bytes @ 1..) => data = &data[bytes..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    std::thread::sleep(FULL_PAUSE);
                }
                failed => return stream.fail(&failed.err().unwrap_or(ErrorKind::WriteZero.into())),
            }
        }
    }
}

impl Stream {
    fn fail(&self, error: &std::io::Error) {
        let (pid, errno) = (self.pid, error.raw_os_error().unwrap_or(libc::EIO));
        if self.is_file && self.errors.add(pid, self.file.try_clone().ok(), errno) {
            let text = format!(
                "process {pid} could not write its output: {error}; its write has returned already, so the file is \
                 incomplete. With --no-write-behind the write itself fails"
            );
            user_message::write(pid, &text);
        }
    }
}
