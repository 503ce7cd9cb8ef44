//! Messages between two of our processes on one machine: a length, the encoded message, and descriptors.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sys::fdpass::{self, FDS_MAX};

use crate::shared::encoding;

const BYTES_MAX: usize = 8 << 20;

/// Sends a message, and duplicates of these `files`.
pub(crate) fn send(
    mut socket: &UnixStream,
    message: &impl Serialize,
    files: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let mut bytes = vec![0; 8];
    encoding::encode(message, &mut bytes);
    let lengths = [bytes.len() - 8, files.len()].map(|length| (length as u32).to_le_bytes());
    bytes[..8].copy_from_slice(lengths.as_flattened());
    socket.write_all(&bytes)?;
    files
        .chunks(FDS_MAX)
        .try_for_each(|some| fdpass::send(socket.as_fd(), &[0], some))
}

/// Receives what [`send`] has sent. `UnexpectedEof`: the other process has closed the socket.
pub(crate) fn receive<T: DeserializeOwned>(
    mut socket: &UnixStream,
) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut lengths = [[0; 4]; 2];
    socket.read_exact(lengths.as_flattened_mut())?;
    let [bytes, count] = lengths.map(|length| u32::from_le_bytes(length) as usize);
    if bytes > BYTES_MAX || count > 3 * crate::shared::job::FILES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut encoded = vec![0; bytes];
    socket.read_exact(&mut encoded)?;
    let mut files = Vec::new();
    for _ in 0..count.div_ceil(FDS_MAX) {
        files.extend(fdpass::receive(socket.as_fd(), &mut [0])?.1);
    }
    if files.len() != count {
        return Err(io::Error::from_raw_os_error(libc::EMFILE));
    }
    Ok((
        encoding::decode(&mut &encoded[..]).map_err(io::Error::other)?,
        files,
    ))
}
