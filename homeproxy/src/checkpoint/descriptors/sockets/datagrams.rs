//! Unread datagrams of Unix sockets that have a name. The ranks of MPICH wake each other by them.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;

use anyhow::{Context, ensure};
use image::checkpoint::schema::{Address, Datagram, Endpoint};
use nix::errno::Errno;
use nix::sys::socket::{self, MsgFlags, SockaddrLike, UnixAddr};
use sys::socket::{integer_option, set_integer_option};

use crate::checkpoint::descriptors::Found;

/// Most bytes of the unread datagrams of one socket.
const UNREAD_BYTES_MAX: usize = 1 << 20;

/// The `sun_path` of an address; empty if it has none.
fn name_of(address: &UnixAddr) -> Vec<u8> {
    // recvmsg(2) returns no bytes for it then, on which the methods of nix panic.
    if address.len() as usize <= size_of::<libc::sa_family_t>() {
        return Vec::new();
    }
    match (address.path(), address.as_abstract()) {
        (Some(path), _) => path.as_os_str().as_bytes().to_vec(),
        (_, Some(name)) => [&[0], name].concat(),
        _ => Vec::new(),
    }
}

/// Returns the unread datagrams of `socket`, which stay in it. SO_PEEK_OFF of socket(7) skips empty ones.
pub(super) fn peek(socket: &OwnedFd, found: &Found) -> anyhow::Result<Vec<Datagram>> {
    let has_descriptors = found.info.has_queued_descriptors();
    ensure!(!has_descriptors, "descriptors are in transit to it");
    let set_offset =
        |offset| set_integer_option(socket, libc::SOL_SOCKET, libc::SO_PEEK_OFF, offset);
    let former = integer_option(socket, libc::SOL_SOCKET, libc::SO_PEEK_OFF)?;
    set_offset(0)?;
    let peeked = peek_all(socket);
    set_offset(former)?;
    peeked
}

fn peek_all(socket: &OwnedFd) -> anyhow::Result<Vec<Datagram>> {
    let (mut all, mut room) = (Vec::new(), vec![0; UNREAD_BYTES_MAX + 1]);
    loop {
        let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
        let mut parts = [std::io::IoSliceMut::new(&mut room)];
        let (bytes, from) =
            match socket::recvmsg::<UnixAddr>(socket.as_raw_fd(), &mut parts, None, flags) {
                Err(Errno::EAGAIN) => return Ok(all),
                got => got.map(|got| (got.bytes, got.address))?,
            };
        // Each counts, however short it is.
        let left = room.len().saturating_sub(bytes + 1);
        ensure!(
            left > 0,
            "it has over 1 MiB of unread datagrams: try again later"
        );
        all.push(Datagram {
            from: from.as_ref().map_or_else(Vec::new, name_of),
            content: room[..bytes].to_vec(),
        });
        room.truncate(left);
    }
}

/// Sends `socket` the datagrams that it had not read: from the one of `all` with the name of their sender, or else
/// from a socket without a name.
pub(in crate::checkpoint) fn refill<'a>(
    socket: &File,
    saved: &Endpoint,
    all: impl Iterator<Item = (&'a Endpoint, &'a File)> + Clone,
) -> anyhow::Result<()> {
    for Datagram { from, content } in &saved.unread {
        let is_sender = |(other, _): &(&Endpoint, &File)| match &other.address {
            Address::Path { path, .. } => path == from,
            Address::Abstract(name) => from.split_first() == Some((&0, name)),
            Address::None | Address::Internet(_) => false,
        };
        let nameless = UnixDatagram::unbound()?;
        let sender = all.clone().find(is_sender);
        let sender = sender.map_or(nameless.as_raw_fd(), |(_, sender)| sender.as_raw_fd());
        let to: UnixAddr = socket::getsockname(socket.as_raw_fd())?;
        socket::sendto(sender, content, &to, MsgFlags::MSG_DONTWAIT)
            .context("queue an unread datagram (see net.unix.max_dgram_qlen)")?;
    }
    Ok(())
}
