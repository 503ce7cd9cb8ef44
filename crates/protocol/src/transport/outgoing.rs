//! Records on their way to the other end of a connection. Those of a lasting one are kept until the
//! other end has them.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use nix::sys::socket::{MsgFlags, send, sendmsg};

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
    parts: VecDeque<Vec<u8>>,
    /// Room for another record.
    spare: Vec<u8>,
    /// Place of the first byte in `parts`, of the next one to be written, and of the end.
    start: u64,
    written: u64,
    end: u64,
}

impl Outgoing {
    pub(crate) fn new(stream: Arc<TcpStream>) -> Outgoing {
        Outgoing {
            stream,
            number: 0,
            keeps: false,
            parts: VecDeque::new(),
            spare: Vec::new(),
            start: 0,
            written: 0,
            end: 0,
        }
    }

    /// From now on bytes are kept: they may have to be sent again.
    pub(crate) fn keep(&mut self) {
        self.keeps = true;
    }

    /// Bytes that are kept.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.end - self.start
    }

    /// Whether not all has been written.
    pub(crate) fn has_rest(&self) -> bool {
        self.written < self.end
    }

    /// Whether everything from `place` on is here, or nothing is missing.
    pub(crate) fn has(&self, place: u64) -> bool {
        (self.start..=self.end).contains(&place)
    }

    /// Adds a record. The other end has as many bytes as the number with the lower half
    /// `acknowledged` says.
    pub(crate) fn push(&mut self, record: &mut Vec<u8>, acknowledged: u32) {
        self.forget(acknowledged);
        self.end += record.len() as u64;
        let is_small = self.keeps && record.len() <= JOINED_BYTES;
        match self.parts.back_mut() {
            Some(last) if is_small && last.len() + record.len() <= JOINED_BYTES => {
                last.extend_from_slice(record);
            }
            _ if is_small => self.parts.push_back(record.clone()),
            _ => self.parts.push_back(std::mem::take(record)),
        }
    }

    /// Drops what the other end has.
    fn forget(&mut self, acknowledged: u32) {
        let ahead = u64::from(acknowledged.wrapping_sub(self.start as u32));
        let known = match self.start + ahead {
            place if self.keeps && place <= self.written => place,
            _ => self.start,
        };
        let oldest = self.end.saturating_sub(KEPT_BYTES_MAX).min(self.written);
        self.drop_until(known.max(oldest));
    }

    fn drop_until(&mut self, place: u64) {
        while let Some(first) = self.parts.front()
            && self.start + first.len() as u64 <= place
        {
            self.start += first.len() as u64;
            self.spare = self.parts.pop_front().unwrap_or_default();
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
                Ok(bytes) => self.written += bytes as u64,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if !may_wait && error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
        if !self.keeps {
            self.drop_until(self.written);
        }
        Ok(true)
    }

    /// Writes from the next byte on. Several parts leave with one call, so that the other end is woken once.
    fn write(&self, may_wait: bool) -> io::Result<usize> {
        // Search from the end: mostly only the last part is left, behind many that are kept.
        let (mut first, mut place) = (self.parts.len(), self.end);
        while place > self.written {
            first -= 1;
            place -= self.parts[first].len() as u64;
        }
        let rest = &self.parts[first][(self.written - place) as usize..];
        let mut flags = MsgFlags::MSG_NOSIGNAL;
        flags.set(MsgFlags::MSG_DONTWAIT, !may_wait);
        let fd = self.stream.as_raw_fd();
        if first + 1 == self.parts.len() {
            return Ok(send(fd, rest, flags)?);
        }
        let others = self.parts.range(first + 1..).map(Vec::as_slice);
        let all = [rest].into_iter().chain(others).take(PARTS_MAX);
        let all: Vec<IoSlice<'_>> = all.map(IoSlice::new).collect();
        Ok(sendmsg::<()>(fd, &all, &[], flags, None)?)
    }

    /// Continues on another TCP connection, whose other end [has](Self::has) all before `place`.
    pub(crate) fn continue_on(&mut self, stream: Arc<TcpStream>, number: u64, place: u64) {
        (self.stream, self.number) = (stream, number);
        self.written = place;
    }
}
