//! Connected Unix sockets among the processes of a checkpoint, with their unread data. A restart makes them by
//! socketpair(2), so that they have no names.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, ensure};
use image::checkpoint::file::Writer;
use image::checkpoint::schema::{Socket, SocketPair, Target};
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, sockopt};

use super::{SocketKind, refill};
use crate::checkpoint::descriptors::Found;
use crate::checkpoint::duplicate;

/// A Unix socket, as sock_diag(7) describes it.
#[derive(Clone, Copy, Default)]
struct Described {
    /// `SOCK_*`.
    kind: i32,
    /// Inode of the peer; 0: that is closed, or has not been accepted yet. `None`: it is not connected.
    peer: Option<u64>,
    has_name: bool,
    /// Argument of listen(2), if it listens.
    backlog: u32,
    /// Bytes that it has received; of datagrams only the first counts.
    unread_bytes: usize,
    is_shut: bool,
}

/// Asks the kernel about the socket with this inode. `None`: the kernel does not tell.
fn describe(inode: u64) -> Option<Described> {
    const SOCK_DIAG_BY_FAMILY: u32 = 20;
    /// UDIAG_SHOW_NAME, UDIAG_SHOW_PEER and UDIAG_SHOW_RQLEN.
    const SHOWN: u32 = 1 | 4 | 16;
    /// Attributes `UNIX_DIAG_*`.
    const NAME: u16 = 0;
    const PEER: u16 = 2;
    const QUEUES: u16 = 4;
    const SHUTDOWN: u16 = 6;
    const SEND_SHUTDOWN: u8 = 2;
    let (family, protocol) = (AddressFamily::Netlink, SockProtocol::NetlinkSockDiag);
    let kernel =
        socket::socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, protocol).ok()?;
    // struct nlmsghdr, and struct unix_diag_req for any state and any cookie.
    let kind = SOCK_DIAG_BY_FAMILY | (libc::NLM_F_REQUEST as u32) << 16;
    let request = [
        40,
        kind,
        0,
        0,
        libc::AF_UNIX as u32,
        !0,
        inode as u32,
        SHOWN,
        !0,
        !0,
    ];
    let words = request.map(u32::to_ne_bytes);
    socket::send(kernel.as_raw_fd(), words.as_flattened(), MsgFlags::empty()).ok()?;
    let mut answer = [0; 512];
    let bytes = socket::recv(kernel.as_raw_fd(), &mut answer, MsgFlags::MSG_DONTWAIT).ok()?;
    // struct nlmsghdr and struct unix_diag_msg; attributes follow.
    let (head, mut rest) = answer[..bytes].split_at_checked(32)?;
    (u32::from(head[4]) == SOCK_DIAG_BY_FAMILY).then_some(())?;
    let mut described = Described {
        kind: head[17].into(),
        ..Described::default()
    };
    while let [a, b, c, d, value @ ..] = rest {
        let word = || value.first_chunk().map(|word| u32::from_ne_bytes(*word));
        match u16::from_ne_bytes([*c, *d]) {
            NAME => described.has_name = true,
            PEER => described.peer = Some(word()?.into()),
            QUEUES => {
                described.unread_bytes = word()? as usize;
                described.backlog = u32::from_ne_bytes(*value.get(4..)?.first_chunk()?);
            }
            SHUTDOWN => described.is_shut = value.first()? & SEND_SHUTDOWN != 0,
            _ => {}
        }
        let length = usize::from(u16::from_ne_bytes([*a, *b])).max(4);
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    // The kernel leaves the attribute out if the peer is closed: TCP_ESTABLISHED says that there was one. But it says so
    // also of a socket of datagrams to which another has connected.
    if head[18] == 1 && !(described.kind == libc::SOCK_DGRAM && described.has_name) {
        described.peer.get_or_insert(0);
    }
    Some(described)
}

/// Returns the kind of the socket with this inode, if it can be saved.
pub(super) fn kind(inode: u64) -> Option<SocketKind> {
    let own = describe(inode)?;
    match own.peer {
        None => Some(SocketKind::Endpoint),
        // Datagrams are sent by name, too.
        Some(_) if own.kind == libc::SOCK_DGRAM && own.has_name => None,
        Some(_) => Some(SocketKind::Unix),
    }
}

/// Returns the argument of listen(2) of the socket with this inode.
pub(super) fn backlog(inode: u64) -> Option<u32> {
    describe(inode).map(|own| own.backlog)
}

/// The sockets of the processes of a checkpoint: the first of each pair, and the second if they hold it.
#[derive(Default)]
pub(in crate::checkpoint) struct Pairs(Vec<(Held, Option<Held>)>);

struct Held {
    socket: OwnedFd,
    /// Its descriptor, for messages.
    name: String,
    inode: u64,
    described: Described,
}

impl Pairs {
    /// Adds a socket of [`SocketKind::Unix`].
    pub(in crate::checkpoint) fn add(&mut self, found: &Found) -> anyhow::Result<Target> {
        let has_descriptors = found.info.has_queued_descriptors();
        ensure!(!has_descriptors, "descriptors are in transit to it");
        let held = Held {
            socket: duplicate(found.pid, found.number)?,
            name: format!("{} of process {}", found.name(), found.pid),
            inode: found.meta.ino(),
            described: describe(found.meta.ino()).context("it is connected no more")?,
        };
        let first = self.0.iter().position(|(first, _)| {
            first.described.peer == Some(held.inode) && held.described.peer == Some(first.inode)
        });
        match first {
            Some(index) => self.0[index].1 = Some(held),
            None => self.0.push((held, None)),
        }
        Ok(Target::Socket {
            pair: first.unwrap_or(self.0.len() - 1) as u32,
            is_second: first.is_some(),
        })
    }

    /// Describes the pairs, and appends their unread data, which stay in them.
    ///
    /// # Errors
    /// Also if another process has the peer of one.
    pub(in crate::checkpoint) fn save(
        self,
        writer: &mut Writer<&File>,
    ) -> anyhow::Result<Vec<SocketPair>> {
        let save = |(first, second): (Held, Option<Held>)| {
            // The end of its peer shuts a connection down, unix_release_sock of Linux.
            let Described {
                peer,
                is_shut,
                kind,
                ..
            } = first.described;
            ensure!(
                second.is_some() || peer == Some(0) && (is_shut || kind == libc::SOCK_DGRAM),
                "{} is a connection to a process that is not saved, or has not accepted it yet",
                first.name
            );
            let second = second.map(|second| second.save(writer)).transpose()?;
            Ok(SocketPair {
                kind: first.described.kind,
                ends: [first.save(writer)?, second.unwrap_or_default()],
            })
        };
        self.0.into_iter().map(save).collect()
    }
}

impl Held {
    fn save(&self, writer: &mut Writer<&File>) -> anyhow::Result<Socket> {
        let mut unread = vec![0; self.described.unread_bytes];
        if !unread.is_empty() {
            let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
            ensure!(
                self.described.kind == libc::SOCK_STREAM
                    && socket::recv(self.socket.as_raw_fd(), &mut unread, flags)? == unread.len(),
                "{} has unread messages",
                self.name
            );
        }
        Ok(Socket {
            unread: writer.append(&unread)?,
            send_bytes: socket::getsockopt(&self.socket, sockopt::SndBuf)? as u32,
            is_shut: self.described.is_shut,
        })
    }
}

/// Makes a pair of sockets with their unread data; `checkpoint` is the content of that file.
pub(in crate::checkpoint) fn make(saved: &SocketPair, checkpoint: &[u8]) -> io::Result<[File; 2]> {
    let kind = SockType::try_from(saved.kind)?;
    let ends: [OwnedFd; 2] =
        socket::socketpair(AddressFamily::Unix, kind, None, SockFlag::SOCK_CLOEXEC)?.into();
    for (index, end) in ends.iter().enumerate() {
        let (own, peer) = (&saved.ends[index], &saved.ends[1 - index]);
        let usual = socket::getsockopt(end, sockopt::SndBuf)?;
        // The kernel doubles what it is given, socket(7).
        let set_room = |bytes: usize| socket::setsockopt(end, sockopt::SndBuf, &(bytes / 2));
        set_room(usual + 2 * peer.unread.bytes as usize)?;
        refill(end, own, peer, checkpoint)?;
        set_room(match own.send_bytes {
            0 => usual,
            bytes => bytes as usize,
        })?;
    }
    Ok(ends.map(File::from))
}
