//! Records on their way to the other end of a connection. Those of a lasting one are kept until the
//! other end has them.

use std::io::{self, IoSlice};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use nix::sys::socket::{MsgFlags, send, sendmsg};

use crate::transport::send_buffer::SendBuffer;

/// Small records are kept together, in parts of at most so many bytes.
const JOINED_BYTES: usize = 4096;
/// Most parts in one write; the kernel takes 1024 (`IOV_MAX`).
const PARTS_MAX: usize = 64;
/// Most bytes that are kept. The kernels at both ends hold less by default (`tcp_wmem`), and what
/// the other one has acknowledged is not needed again.
const KEPT_BYTES_MAX: u64 = 16 << 20;
/// While there is no TCP connection a sender waits for one when so many bytes are kept.
pub(crate) const WAIT_BYTES: u64 = 4 << 20;

/// Bytes that one end of a connection sends. Places are counted in bytes from the start of the
/// connection.
pub(crate) struct Outgoing {
    stream: Arc<TcpStream>,
    /// Number of the TCP connection.
    pub(crate) number: u64,
    keeps: bool,
    buffer: SendBuffer<()>,
    /// Room for another record.
    spare: Vec<u8>,
}

impl Outgoing {
    pub(crate) fn new(stream: Arc<TcpStream>) -> Outgoing {
        Outgoing {
            stream,
            number: 0,
            keeps: false,
            buffer: SendBuffer::default(),
            spare: Vec::new(),
        }
    }

    /// From now on bytes are kept: they may have to be sent again.
    pub(crate) fn keep(&mut self) {
        self.keeps = true;
    }

    /// Bytes that are kept.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.buffer.kept_bytes()
    }

    /// Whether not all has been written.
    pub(crate) fn has_rest(&self) -> bool {
        self.buffer.has_rest()
    }

    /// Whether everything from `place` on is here, or nothing is missing.
    pub(crate) fn has(&self, place: u64) -> bool {
        self.buffer.has(place)
    }

    /// Adds a record. The other end has as many bytes as the number with the lower half
    /// `acknowledged` says.
    pub(crate) fn push(&mut self, record: &mut Vec<u8>, acknowledged: u32) {
        self.forget(acknowledged);
        if !self.keeps || record.len() > JOINED_BYTES {
            self.buffer.push(std::mem::take(record), ());
        } else if !self.buffer.join(record, JOINED_BYTES) {
            self.buffer.push(record.clone(), ());
        }
    }

    /// Drops what the other end has.
    fn forget(&mut self, acknowledged: u32) {
        let (start, written) = (self.buffer.start(), self.buffer.written());
        let known = match start + u64::from(acknowledged.wrapping_sub(start as u32)) {
            place if self.keeps && place <= written => place,
            _ => start,
        };
        let oldest = self
            .buffer
            .end()
            .saturating_sub(KEPT_BYTES_MAX)
            .min(written);
        self.drop_until(known.max(oldest));
    }

    fn drop_until(&mut self, place: u64) {
        while let Some(part) = self.buffer.release(place) {
            self.spare = part.bytes;
        }
    }

    /// Gives the caller room for its next record, if it has none.
    pub(crate) fn give_room(&mut self, room: &mut Vec<u8>) {
        if room.capacity() == 0 {
            *room = std::mem::take(&mut self.spare);
        } else {
            self.spare = Vec::new();
        }
    }

    /// Writes what is left. Without `may_wait` only as much as the kernel takes now; returns whether
    /// that was all.
    pub(crate) fn flush(&mut self, may_wait: bool) -> io::Result<bool> {
        while self.has_rest() {
            match self.write(may_wait) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => self.buffer.seek(self.buffer.written() + bytes as u64),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if !may_wait && error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
        if !self.keeps {
            self.drop_until(self.buffer.written());
        }
        Ok(true)
    }

    /// Writes from the next byte on. Several parts leave with one call, so that the other end is woken once.
    fn write(&mut self, may_wait: bool) -> io::Result<usize> {
        let mut flags = MsgFlags::MSG_NOSIGNAL;
        flags.set(MsgFlags::MSG_DONTWAIT, !may_wait);
        let fd = self.stream.as_raw_fd();
        let mut rest = self.buffer.rest().map(|(bytes, ())| bytes);
        if rest.len() == 1 {
            return Ok(send(fd, rest.next().unwrap_or_default(), flags)?);
        }
        let all = Vec::from_iter(rest.take(PARTS_MAX).map(IoSlice::new));
        Ok(sendmsg::<()>(fd, &all, &[], flags, None)?)
    }

    /// Continues on another TCP connection, whose other end [has](Self::has) all before `place`.
    pub(crate) fn continue_on(&mut self, stream: Arc<TcpStream>, number: u64, place: u64) {
        (self.stream, self.number) = (stream, number);
        self.buffer.seek(place);
    }
}
