//! The console: what mosexec and the job's leader say to each other about signals and the terminal. It is relayed as any stream.
//!
//! Home's terminal keeps its line discipline, so echo and editing need no round trip. The job's pseudoterminal has `EXTPROC` set:
//! it passes input on as it is, and reports each change of its modes, which mosexec then makes at home.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use nix::poll::PollFlags;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sys::terminal::{Modes, Size};

use crate::shared::encoding;

/// Most bytes of a terminal in one message.
pub(crate) const PIECE_BYTES: usize = 16 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToLeader {
    /// What one read of the terminal has returned. Nothing: the end of the input.
    Typed(ByteBuf),
    Resize(Size),
    /// A signal for the first process, or for its group.
    Signal {
        signal: i32,
        is_for_group: bool,
    },
    /// Home's terminal is gone.
    HangUp,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FromLeader {
    Shown(ByteBuf),
    Modes(Modes),
    /// So many more [`ToLeader::Typed`] have been passed on.
    Taken(u32),
    /// The first process has been stopped by this signal.
    Stopped(i32),
    /// The first process has been started.
    Begun,
}

/// One end. It never blocks.
pub(crate) struct Console {
    socket: UnixStream,
    received: Vec<u8>,
    unsent: Vec<u8>,
}

impl Console {
    pub(crate) fn new(socket: UnixStream) -> io::Result<Console> {
        socket.set_nonblocking(true)?;
        Ok(Console {
            socket,
            received: Vec::new(),
            unsent: Vec::new(),
        })
    }

    /// Returns what to poll for.
    pub(crate) fn events(&self) -> (BorrowedFd<'_>, PollFlags) {
        let writing = if self.has_unsent() {
            PollFlags::POLLOUT
        } else {
            PollFlags::empty()
        };
        (self.socket.as_fd(), PollFlags::POLLIN | writing)
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Queues a message, and sends as much as the socket takes.
    pub(crate) fn send(&mut self, message: &impl Serialize) {
        let mut encoded = Vec::new();
        encoding::encode(message, &mut encoded);
        self.unsent.extend((encoded.len() as u16).to_le_bytes());
        self.unsent.append(&mut encoded);
        self.flush();
    }

    fn flush(&mut self) {
        match self.socket.write(&self.unsent) {
            Ok(bytes) => drop(self.unsent.drain(..bytes)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            // The next read finds the end.
            Err(_) => self.unsent.clear(),
        }
    }

    /// Sends what waits, and returns the messages that have come. `None`: the other end is closed, or talks nonsense.
    pub(crate) fn exchange<T: DeserializeOwned>(&mut self) -> Option<Vec<T>> {
        if self.has_unsent() {
            self.flush();
        }
        let mut room = [0; 2 * PIECE_BYTES];
        match self.socket.read(&mut room) {
            Ok(bytes @ 1..) => self.received.extend_from_slice(&room[..bytes]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            _ => return None,
        }
        let (mut rest, mut messages) = (&self.received[..], Vec::new());
        while let Some((length, behind)) = rest.split_first_chunk()
            && let Some((mut message, behind)) =
                behind.split_at_checked(u16::from_le_bytes(*length).into())
        {
            messages.push(encoding::decode(&mut message).ok()?);
            rest = behind;
        }
        self.received = rest.to_vec();
        Some(messages)
    }
}
