//! The receiving direction of a lane.

use std::io;
use std::net::TcpStream;
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::error::LaneError;
use crate::transport::compression::{PACKED, Unpacker};
use crate::transport::connection::{Connection, Reader};
use crate::transport::frame::{
    Frame, FrameHeader, HEADER_BYTES, Kind, LENGTH_BYTES, RECORD_BYTES_MAX, SEALED_BYTES_MAX,
    SEALED_BYTES_MIN, parse,
};
use crate::transport::seal::DirectionKey;

/// Bytes of buffer that a direction keeps while idle; larger buffers are released.
pub(crate) const KEPT_BYTES: usize = 8 * 1024;

/// Time without a frame after which a lane releases its large buffers.
const IDLE: Duration = Duration::from_secs(1);

/// The receiving half of a [`Lane`](crate::Lane). The connection ends when both halves are
/// dropped.
pub struct Receiver {
    reader: Reader,
    key: DirectionKey,
    /// [`KEPT_BYTES`] to [`RECORD_BYTES_MAX`] long; `filled` of it has been read and not consumed.
    buffer: Vec<u8>,
    filled: Range<usize>,
    /// Size of the last record, at least [`KEPT_BYTES`]. No read asks for more unless it must:
    /// what follows a large record would have to be moved to make room for its own rest.
    expected_bytes: usize,
    /// The socket's read timeout is [`IDLE`].
    idle_armed: bool,
    failed: bool,
    /// Header of the last frame and where its payload lies, until more is read.
    last: Option<(FrameHeader, Range<usize>)>,
    /// The last payload that came packed.
    unpacked: Vec<u8>,
    unpacker: Unpacker,
}

impl Receiver {
    pub(crate) fn new(connection: &Arc<Connection>, key: DirectionKey) -> Receiver {
        Receiver {
            reader: Reader::of(connection),
            key,
            buffer: vec![0; KEPT_BYTES],
            filled: 0..0,
            expected_bytes: KEPT_BYTES,
            idle_armed: false,
            failed: false,
            last: None,
            unpacked: Vec::new(),
            unpacker: Unpacker::default(),
        }
    }

    /// Has the other node probed often. A lasting lane then shows [whether that is heard](crate::Closer::unheard_for). Any other one fails
    /// with [`Silent`](LaneError::Silent) after 15 s of silence. Only for lanes whose sides always receive: unread data count as silence.
    ///
    /// # Errors
    /// [`Io`](LaneError::Io): the kernel refuses.
    pub fn watch(&self) -> Result<(), LaneError> {
        self.reader
            .connection
            .watch()
            .map_err(|source| LaneError::Io {
                doing: "watching the other node",
                source,
            })
    }

    /// Waits for the next frame, without limit of time. Frames of one direction come complete, in
    /// order and once.
    ///
    /// # Errors
    /// After any error the connection has been shut down, both ways, and every later call is
    /// [`Closed`](LaneError::Closed).
    pub fn recv(&mut self) -> Result<Frame<'_>, LaneError> {
        self.recv_releasing(None)
    }

    /// [`recv`](Self::recv) that empties and shrinks `spare` too when the lane is idle.
    pub(crate) fn recv_releasing(
        &mut self,
        spare: Option<&mut Vec<u8>>,
    ) -> Result<Frame<'_>, LaneError> {
        self.recv_waiting(Wait::Idle { spare })
    }

    fn recv_waiting(&mut self, mut wait: Wait<'_>) -> Result<Frame<'_>, LaneError> {
        let (header, payload) = self.recv_header(SEALED_BYTES_MAX, &mut wait)?;
        if Kind::from_number(header.kind & !PACKED).is_none() {
            return Err(self.fail(LaneError::Refused("frame of unknown kind")));
        }
        if header.kind & PACKED == 0 {
            // Large frames in a row are over.
            self.unpacked = Vec::new();
        } else if let Err(error) = self
            .unpacker
            .unpack(&self.buffer[payload.clone()], &mut self.unpacked)
        {
            return Err(self.fail(error));
        }
        self.last = Some((header, payload));
        self.last().ok_or(LaneError::Closed)
    }

    /// The frame that came last, again; `None` before the first and after an error.
    pub fn last(&self) -> Option<Frame<'_>> {
        let (header, payload) = self.last.as_ref()?;
        Some(Frame {
            kind: Kind::from_number(header.kind & !PACKED)?,
            request: header.request,
            payload: match header.kind & PACKED {
                0 => &self.buffer[payload.clone()],
                _ => &self.unpacked,
            },
        })
    }

    /// Waits until something has come in or, if `or_writable`, until more can be sent; without
    /// `may_wait` only looks, unless the lane has to go on over another connection. Whether
    /// something has come in: then the next [`recv`](Self::recv) takes no longer than the other side
    /// takes to send one frame.
    ///
    /// # Errors
    /// [`Io`](LaneError::Io): the kernel cannot tell.
    pub fn ready(&self, may_wait: bool, or_writable: bool) -> Result<bool, LaneError> {
        let mut events = PollFlags::POLLIN;
        events.set(PollFlags::POLLOUT, or_writable);
        let timeout = if may_wait {
            PollTimeout::NONE
        } else {
            PollTimeout::ZERO
        };
        loop {
            if !self.filled.is_empty() || self.failed || self.reader.has_carried() {
                return Ok(true);
            }
            let (stream, number) = self.reader.connection.stream();
            let mut fds = [PollFd::new(stream.as_fd(), events)];
            match poll(&mut fds, timeout) {
                Ok(_) | Err(nix::errno::Errno::EINTR) => {}
                Err(errno) => {
                    return Err(LaneError::Io {
                        doing: "waiting for a frame",
                        source: errno.into(),
                    });
                }
            }
            let came = fds[0].revents().unwrap_or(PollFlags::empty()) & !PollFlags::POLLOUT;
            // An end of the lane is for `recv` to find, not that of one connection.
            if !came.contains(PollFlags::POLLHUP)
                || !self.reader.connection.goes_on(&stream, number)
            {
                return Ok(!came.is_empty());
            }
        }
    }

    /// Whether [`recv`](Self::recv) has something to begin with: a part of a frame, or the end.
    pub fn is_ready(&self) -> bool {
        let mut stream = [PollFd::new(self.reader.stream().as_fd(), PollFlags::POLLIN)];
        !self.filled.is_empty()
            || self.reader.has_carried()
            || poll(&mut stream, PollTimeout::ZERO) != Ok(0)
    }

    /// Waits until `deadline` for an empty frame of any kind; returns its header.
    pub(crate) fn recv_empty(&mut self, deadline: Instant) -> Result<FrameHeader, LaneError> {
        let mut wait = Wait::Until(deadline);
        self.recv_header(SEALED_BYTES_MIN, &mut wait)
            .map(|(header, _)| header)
    }

    /// Waits until `deadline` for the next frame.
    ///
    /// # Errors
    /// As [`recv`](Self::recv), or the time is up.
    pub fn recv_by(&mut self, deadline: Instant) -> Result<Frame<'_>, LaneError> {
        self.recv_waiting(Wait::Until(deadline))
    }

    /// The TCP connection, and bytes that were read from it and not consumed.
    pub(crate) fn into_parts(self) -> (Arc<TcpStream>, Vec<u8>) {
        let rest = self.buffer[self.filled].to_vec();
        (Arc::clone(self.reader.stream()), rest)
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.reader.connection
    }

    /// An earlier receive failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    #[cfg(test)]
    pub(crate) fn buffer_capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Next header, and where its payload lies in the buffer until more is read.
    fn recv_header(
        &mut self,
        sealed_bytes_max: usize,
        wait: &mut Wait<'_>,
    ) -> Result<(FrameHeader, Range<usize>), LaneError> {
        self.last = None;
        if self.failed {
            return Err(LaneError::Closed);
        }
        self.next_record(sealed_bytes_max, wait)
            .map_err(|e| self.fail(e))
    }

    fn next_record(
        &mut self,
        sealed_bytes_max: usize,
        wait: &mut Wait<'_>,
    ) -> Result<(FrameHeader, Range<usize>), LaneError> {
        self.fill(LENGTH_BYTES, wait)?;
        let mut length = [0; LENGTH_BYTES];
        let at = self.filled.start;
        length.copy_from_slice(&self.buffer[at..at + LENGTH_BYTES]);
        let sealed_bytes = u32::from_le_bytes(length) as usize;
        if sealed_bytes < SEALED_BYTES_MIN {
            return Err(LaneError::Refused("record shorter than an empty frame"));
        }
        if sealed_bytes > sealed_bytes_max {
            return Err(LaneError::Refused("record longer than allowed"));
        }
        self.fill(LENGTH_BYTES + sealed_bytes, wait)?;
        self.expected_bytes = KEPT_BYTES.max(LENGTH_BYTES + sealed_bytes);
        let sealed = self.filled.start + LENGTH_BYTES;
        let end = sealed + sealed_bytes;
        self.filled.start = end;
        let opened = self.key.open(length, &mut self.buffer[sealed..end])?;
        let (header, payload) = parse(opened)?;
        self.reader.connection.acknowledge(header.received);
        let start = sealed + HEADER_BYTES;
        Ok((header, start..start + payload.len()))
    }

    /// Reads until at least `wanted_bytes`, at most [`RECORD_BYTES_MAX`], are there to be consumed.
    fn fill(&mut self, wanted_bytes: usize, wait: &mut Wait<'_>) -> Result<(), LaneError> {
        if self.filled.len() >= wanted_bytes {
            return Ok(());
        }
        self.make_room(wanted_bytes);
        while self.filled.len() < wanted_bytes {
            self.prepare(wait)?;
            let end = self.filled.start + wanted_bytes.max(self.expected_bytes);
            let end = end.min(self.buffer.len());
            match self.reader.read(&mut self.buffer[self.filled.end..end]) {
                Ok(0) => return Err(LaneError::Closed),
                Ok(bytes) => self.filled.end += bytes,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    self.timed_out(wanted_bytes, wait)?;
                }
                Err(e) => return Err(LaneError::of_stream("receiving a frame", e)),
            }
        }
        Ok(())
    }

    /// Makes the buffer large enough for `wanted_bytes` from `filled.start`.
    fn make_room(&mut self, wanted_bytes: usize) {
        if self.filled.is_empty() {
            self.filled = 0..0;
        }
        if self.buffer.len() - self.filled.start >= wanted_bytes {
            return;
        }
        self.move_to_front();
        if self.buffer.len() < wanted_bytes {
            let bytes = wanted_bytes.next_power_of_two().min(RECORD_BYTES_MAX);
            self.buffer.reserve_exact(bytes - self.buffer.len());
            sys::buffer::resize(&mut self.buffer, bytes);
        }
    }

    fn move_to_front(&mut self) {
        self.buffer.copy_within(self.filled.clone(), 0);
        self.filled = 0..self.filled.len();
    }

    /// Sets the socket's read timeout before a read, if it has to change.
    fn prepare(&mut self, wait: &Wait<'_>) -> Result<(), LaneError> {
        match wait {
            Wait::Until(deadline) => {
                let left = deadline.saturating_duration_since(Instant::now());
                if left.is_zero() {
                    return Err(LaneError::TimedOut);
                }
                self.set_read_timeout(Some(left))
            }
            Wait::Idle { spare } => {
                let large = self.buffer.len() > KEPT_BYTES
                    || self.unpacked.capacity() > KEPT_BYTES
                    || spare.is_some();
                if large == self.idle_armed {
                    return Ok(());
                }
                self.idle_armed = large;
                self.set_read_timeout(large.then_some(IDLE))
            }
        }
    }

    fn timed_out(&mut self, wanted_bytes: usize, wait: &mut Wait<'_>) -> Result<(), LaneError> {
        match wait {
            Wait::Until(_) => return Err(LaneError::TimedOut),
            Wait::Idle { spare } => {
                if let Some(spare) = spare.take() {
                    *spare = Vec::new();
                }
                self.unpacked = Vec::new();
                if wanted_bytes <= KEPT_BYTES && self.filled.len() < KEPT_BYTES {
                    self.move_to_front();
                    self.buffer.truncate(KEPT_BYTES);
                    self.buffer.shrink_to_fit();
                }
            }
        }
        Ok(())
    }

    fn set_read_timeout(&self, timeout: Option<Duration>) -> Result<(), LaneError> {
        let set = self.reader.stream().set_read_timeout(timeout);
        set.map_err(|source| LaneError::Io {
            doing: "setting the read timeout",
            source,
        })
    }

    /// Drops the connection on account of `error`.
    fn fail(&mut self, error: LaneError) -> LaneError {
        self.failed = true;
        self.reader.connection.close();
        error
    }
}

/// Time limit of a read, and the action after it.
enum Wait<'a> {
    /// Until the deadline, then fail.
    Until(Instant),
    /// For ever; after [`IDLE`] give back what is large, here and in `spare`.
    Idle { spare: Option<&'a mut Vec<u8>> },
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::transport::seal::Keys;

    /// Error of a receiver for these bytes; checks that it allocated nothing for them.
    fn refusal(bytes: &[u8]) -> LaneError {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let stream = listener.accept().unwrap().0;
        let keys = Keys::new(&[2; 32], &[3; 32]).unwrap();
        let mut receiver = Receiver::new(&Connection::new(stream, [0; 32]), keys.client_to_server);
        peer.write_all(bytes).unwrap();
        let error = receiver.recv().unwrap_err();
        assert_eq!(receiver.buffer.capacity(), KEPT_BYTES);
        assert!(matches!(receiver.recv(), Err(LaneError::Closed)));
        // The other side sees the end.
        peer.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        assert!(!matches!(peer.read(&mut [0]), Ok(1)));
        error
    }

    #[test]
    fn impossible_lengths_are_refused_before_allocation() {
        let long = LaneError::Refused("record longer than allowed").to_string();
        for length in [SEALED_BYTES_MAX + 1, 1 << 24, 1 << 31, u32::MAX as usize] {
            let length = u32::try_from(length).unwrap();
            assert_eq!(refusal(&length.to_le_bytes()).to_string(), long);
        }
        for length in 0..SEALED_BYTES_MIN {
            let length = u32::try_from(length).unwrap();
            assert!(matches!(
                refusal(&length.to_le_bytes()),
                LaneError::Refused(_)
            ));
        }
    }
}
