//! Sockets of the processes of a checkpoint: those without a connection, and connections among the processes.

pub(crate) mod datagrams;
pub(crate) mod endpoints;
pub(crate) mod options;
pub(crate) mod tcp;
pub(crate) mod unix;

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use image::checkpoint::schema::Socket;
use nix::sys::socket::{self, MsgFlags, Shutdown};
use sys::socket::integer_option;

use super::Found;
use crate::checkpoint::duplicate;

/// Kinds of sockets that can be saved.
pub(crate) enum SocketKind {
    /// It listens, or is not connected.
    Endpoint,
    Unix,
    Tcp,
}

/// Returns the kind of a socket. The error is the end of a sentence about it.
pub(super) fn kind(found: &Found) -> Result<SocketKind, &'static str> {
    const OTHER: &str = "is a socket of a kind that cannot be opened again";
    let network = |of: &str| fs::read_link(format!("/proc/{of}/ns/net")).ok();
    if network(&found.pid.to_string()) != network("self") {
        return Err("is a socket in another network namespace");
    }
    let socket = duplicate(found.pid, found.number).map_err(|_| OTHER)?;
    let option = |name| integer_option(&socket, libc::SOL_SOCKET, name).map_err(|_| OTHER);
    let is_internet = matches!(option(libc::SO_DOMAIN)?, libc::AF_INET | libc::AF_INET6);
    match (option(libc::SO_TYPE)?, option(libc::SO_PROTOCOL)?) {
        _ if option(libc::SO_DOMAIN)? == libc::AF_UNIX => unix::kind(found.meta.ino()).ok_or(OTHER),
        (libc::SOCK_STREAM, libc::IPPROTO_TCP) if is_internet => tcp::kind(socket),
        (libc::SOCK_DGRAM, libc::IPPROTO_UDP) if is_internet => {
            match socket::getpeername::<socket::SockaddrStorage>(socket.as_raw_fd()) {
                Ok(_) => Err("is a connected UDP socket"),
                Err(_) => Ok(SocketKind::Endpoint),
            }
        }
        _ => Err(OTHER),
    }
}

/// Has `end` send what its `peer` had not read, and shuts it down if its `own` state says so. `checkpoint` is the
/// content of that file.
fn refill(end: &OwnedFd, own: &Socket, peer: &Socket, checkpoint: &[u8]) -> io::Result<()> {
    let unread = peer.unread.of(checkpoint);
    if !unread.is_empty()
        && socket::send(end.as_raw_fd(), unread, MsgFlags::MSG_DONTWAIT)? != unread.len()
    {
        return Err(io::Error::other(
            "its data have no room (see net.core.wmem_max)",
        ));
    }
    if own.is_shut {
        socket::shutdown(end.as_raw_fd(), Shutdown::Write)?;
    }
    Ok(())
}
