//! What the file of a stream carries besides bytes.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, IsTerminal, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Mutex;

use nix::sys::socket::{ControlMessage, MsgFlags, recvmsg, sendmsg};
use socket2::{Domain, SockRef, Type};
use sys::fdpass;
use sys::terminal::{self, LOCAL_FLAGS, Modes, Size};
use sys::thread::lock;

use super::End;
use crate::shared::flow::StreamId;
use crate::shared::pty::{self, Output};

pub(super) enum Medium {
    Plain,
    /// It carries descriptors. `has_bounds`: a read takes one message.
    UnixSocket {
        has_bounds: bool,
    },
    /// A terminal that has been passed, with the size that its stand-in has.
    Terminal(Mutex<Size>),
    /// The master of that stand-in, with the modes that the terminal has.
    Master(Mutex<Modes>),
}

/// The result of a read.
pub(super) enum Piece {
    Bytes(Vec<u8>),
    /// The descriptors have been sent with the bytes from this index on.
    WithFiles(Vec<u8>, usize, Vec<OwnedFd>),
    Modes(Modes),
}

impl Medium {
    pub(super) fn of(file: &File, id: StreamId, end: End) -> Medium {
        let is_terminal = matches!(id, StreamId::Passed { .. }) && file.is_terminal();
        match end {
            _ if SockRef::from(file)
                .domain()
                .is_ok_and(|domain| domain == Domain::UNIX) =>
            {
                Medium::UnixSocket {
                    has_bounds: SockRef::from(file)
                        .r#type()
                        .is_ok_and(|kind| kind != Type::STREAM),
                }
            }
            End::Original if is_terminal => Medium::Terminal(Mutex::default()),
            End::StandIn if is_terminal => {
                let mut modes = terminal::modes(file).unwrap_or_default();
                modes[LOCAL_FLAGS] &= !libc::EXTPROC;
                Medium::Master(modes.into())
            }
            _ => Medium::Plain,
        }
    }

    /// Reads once, at most so many bytes.
    pub(super) fn read(&self, mut file: &File, bytes_max: usize) -> io::Result<Piece> {
        let mut bytes = vec![0; bytes_max];
        let (count, start, files) = match self {
            Medium::Plain | Medium::Terminal(_) => (file.read(&mut bytes)?, 0, Vec::new()),
            Medium::UnixSocket { has_bounds: false } => receive(file, &mut bytes)?,
            Medium::UnixSocket { .. } => {
                fdpass::receive(file.as_fd(), &mut bytes).map(|(count, files)| (count, 0, files))?
            }
            Medium::Master(modes) => {
                return Ok(match pty::read(file, &mut lock(modes))? {
                    Output::Shown(bytes) => Piece::Bytes(bytes),
                    Output::Modes(modes) => Piece::Modes(modes),
                });
            }
        };
        bytes.truncate(count);
        Ok(if files.is_empty() {
            Piece::Bytes(bytes)
        } else {
            Piece::WithFiles(bytes, start, files)
        })
    }

    /// Has the reader of a file find its end. For a pipe, closing it says the same.
    pub(super) fn end_input(&self, mut file: &File) {
        match self {
            // Alone in the buffer, this character is read as the end.
            Medium::Master(modes) => _ = file.write(&[terminal::end_of_file(&lock(modes))]),
            _ => _ = SockRef::from(file).shutdown(std::net::Shutdown::Write),
        }
    }

    /// Returns the size of a passed terminal, if its stand-in has another.
    pub(super) fn new_size(&self, file: &File) -> Option<Size> {
        let Medium::Terminal(told) = self else {
            return None;
        };
        let size = terminal::size(file).ok()?;
        (std::mem::replace(&mut *lock(told), size) != size).then_some(size)
    }

    pub(super) fn resize(&self, file: &File, size: Size) {
        if let Medium::Master(_) = self {
            // It fails for no open terminal.
            let _ = terminal::set_size(file, size);
        }
    }

    pub(super) fn set_modes(&self, file: &File, modes: Modes) {
        if let Medium::Terminal(_) = self {
            // It has been hung up.
            let _ = terminal::set_modes(file, modes);
        }
    }
}

/// Reads a stream socket. Returns the count of bytes, the index of the first that has descriptors, and those.
fn receive(mut socket: &File, room: &mut [u8]) -> io::Result<(usize, usize, Vec<OwnedFd>)> {
    let mut parts = [IoSliceMut::new(room)];
    let peeked = recvmsg::<()>(socket.as_raw_fd(), &mut parts, None, MsgFlags::MSG_PEEK)?;
    let (count, has_files) = (peeked.bytes, peeked.flags.contains(MsgFlags::MSG_CTRUNC));
    let (mut start, mut files) = (0, Vec::new());
    // One read would join their message to those before it.
    while has_files && files.is_empty() && start < count {
        files = fdpass::receive(socket.as_fd(), &mut room[start..=start])?.1;
        start += 1;
    }
    socket.read_exact(&mut room[start..count])?;
    Ok((count, start.saturating_sub(1), files))
}

/// Writes once, with the descriptors that are `attached`. Those are closed when they are sent.
pub(super) fn write(
    mut file: &File,
    bytes: &[u8],
    attached: &mut Vec<OwnedFd>,
) -> io::Result<usize> {
    if attached.is_empty() {
        return file.write(bytes);
    }
    let numbers = Vec::from_iter(attached.iter().map(AsRawFd::as_raw_fd));
    let (parts, rights) = ([IoSlice::new(bytes)], [ControlMessage::ScmRights(&numbers)]);
    let count = sendmsg::<()>(
        file.as_raw_fd(),
        &parts,
        &rights,
        MsgFlags::MSG_NOSIGNAL,
        None,
    )?;
    attached.clear();
    Ok(count)
}

#[test]
fn descriptors_stay_with_their_message() -> io::Result<()> {
    let (mut sender, receiver) = std::os::unix::net::UnixStream::pair()?;
    sender.write_all(b"head")?;
    fdpass::send(sender.as_fd(), b"one", &[sender.as_fd()])?;
    fdpass::send(sender.as_fd(), b"two", &[sender.as_fd(); 2])?;
    sender.write_all(b"tail")?;
    let (receiver, mut room) = (File::from(OwnedFd::from(receiver)), [0; 64]);
    for (bytes, index, count) in [("headone", 4, 1), ("two", 0, 2), ("tail", 0, 0)] {
        let (length, start, files) = receive(&receiver, &mut room)?;
        assert_eq!(
            (&room[..length], start, files.len()),
            (bytes.as_bytes(), index, count)
        );
    }
    Ok(())
}
