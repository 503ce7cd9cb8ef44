//! What the kernel tells of a Unix socket, and who is at its other end.

use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType};
use sys::proc_text::{links, processes};

/// A Unix socket, as sock_diag(7) describes it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Described {
    /// `SOCK_*`.
    pub(crate) kind: i32,
    /// Inode of the peer; 0: that is closed, or has not been accepted yet. `None`: it is not connected.
    pub(crate) peer: Option<u64>,
    pub(crate) has_name: bool,
    /// Argument of listen(2), if it listens.
    pub(crate) backlog: u32,
    /// Bytes that it has received; of datagrams only the first counts.
    pub(crate) unread_bytes: usize,
    pub(crate) is_shut: bool,
}

/// Asks the kernel about the socket with this inode. `None`: the kernel does not tell.
pub(crate) fn describe(inode: u64) -> Option<Described> {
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

/// Returns the processes that can read what process `pid` has sent by its socket `fd`: none if they have closed their end. `None`: that
/// is not known. Processes of other users cannot be checked without privilege.
pub(crate) fn receivers(pid: i32, fd: i32) -> Option<Vec<i32>> {
    let inode = fs::metadata(format!("/proc/{pid}/fd/{fd}")).ok()?.ino();
    // A datagram may name another receiver.
    let own = describe(inode).filter(|own| own.kind != libc::SOCK_DGRAM)?;
    let peer = PathBuf::from(format!("socket:[{}]", own.peer?));
    let holds = |other: &i32| links(*other).any(|(_, link)| link == peer);
    let holders = Vec::from_iter(processes().filter(holds));
    let is_closed = || describe(inode).is_some_and(|own| own.peer == Some(0) && own.is_shut);
    (!holders.is_empty() || is_closed()).then_some(holders)
}
