//! What home and a container say about sockets. A job's sockets are the host's own. Each one that has an address gets a *twin* with that
//! address at home, and each connection with a peer beyond the container is relayed as a
//! [stream](crate::shared::stream).
#![expect(
    missing_docs,
    reason = "public only for the tests' hostile host and fuzzer"
)]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use replica::{NodeId, Seq};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// Most bytes that may wait for the link. Further datagrams are dropped, as by a router.
pub(crate) const QUEUED_BYTES_MAX: usize = 8 << 20;
/// Name servers look at no files, so their datagrams wait for none.
pub(crate) const NAME_SERVER_PORT: u16 = 53;

/// Names a twin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Twin {
    /// That of the job's socket with this inode number.
    Bound(u64),
    /// That of an unbound socket, which has sent datagrams from this address. Home makes it for the first one.
    Sender(SocketAddr),
}

/// The types of sockets that are relayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Stream,
    Datagram,
    /// `SOCK_SEQPACKET`.
    Packets,
}

impl From<Kind> for socket2::Type {
    fn from(kind: Kind) -> socket2::Type {
        match kind {
            Kind::Stream => socket2::Type::STREAM,
            Kind::Datagram => socket2::Type::DGRAM,
            Kind::Packets => socket2::Type::SEQPACKET,
        }
    }
}

/// The address of a socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Endpoint {
    Internet(SocketAddr),
    /// Of a Unix socket, without the leading NUL.
    Abstract(ByteBuf),
    File(NodeId),
}

/// Returns the address of a Unix socket with this abstract `name`.
pub(crate) fn abstract_address(name: &[u8]) -> std::io::Result<socket2::SockAddr> {
    use std::os::unix::ffi::OsStrExt;
    socket2::SockAddr::unix(std::ffi::OsStr::from_bytes(&[&[0], name].concat()))
}

/// The arguments of bind(2), and the options that it minds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Binding {
    pub kind: Kind,
    pub at: Endpoint,
    pub reuses_address: bool,
    pub reuses_port: bool,
    pub is_v6_only: bool,
    /// Whether the job has asked for any free port. Then no other socket may have this one, whatever the options allow.
    pub is_unnamed: bool,
}

/// What a container tells home, beyond its [questions](crate::shared::wire::Question).
#[derive(Debug, Serialize, Deserialize)]
pub enum Notice {
    Close(Twin),
    /// A Unix socket listens at a file, which home has when it has applied the log up to `after`.
    ListenAtFile {
        twin: Twin,
        kind: Kind,
        node: NodeId,
        after: Seq,
    },
    /// It is sent when home has applied the log up to `after`.
    Datagram {
        twin: Twin,
        to: SocketAddr,
        after: Seq,
        bytes: ByteBuf,
    },
}

/// What home tells a container.
#[derive(Debug, Serialize, Deserialize)]
pub enum News {
    /// Comes before each job.
    Addresses(Addresses),
    /// A twin has accepted the [incoming connection](crate::shared::wire::StreamId::Incoming) with this `number`. TCP
    /// has `ends`: the peer's address, and the twin's.
    Accepted {
        twin: Twin,
        number: u64,
        ends: Option<(SocketAddr, SocketAddr)>,
    },
    /// A twin has received a datagram from `peer`, or the errno with which one to that peer has failed.
    Datagram {
        twin: Twin,
        peer: SocketAddr,
        bytes: Result<ByteBuf, i32>,
    },
}

/// Home's addresses beyond the loopback. The first of each family is the one that its default route uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses(pub(crate) Vec<IpAddr>);

impl Addresses {
    /// Whether an address leads to home itself.
    pub(crate) fn is_local(&self, address: IpAddr) -> bool {
        address.is_loopback() || self.0.contains(&address)
    }

    /// Returns the address from which packets to other machines are sent.
    pub(crate) fn primary(&self, is_v6: bool) -> Option<IpAddr> {
        self.0.iter().copied().find(|own| own.is_ipv6() == is_v6)
    }

    /// Returns the address from which packets to `peer` are sent.
    pub(crate) fn source_for(&self, peer: IpAddr) -> IpAddr {
        match self.primary(peer.is_ipv6()) {
            _ if self.0.contains(&peer) => peer,
            Some(primary) if !peer.is_loopback() => primary,
            _ => loopback(peer),
        }
    }
}

fn loopback(like: IpAddr) -> IpAddr {
    match like {
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    }
}

/// Returns the address that packets have: an IPv4 address is not mapped into IPv6, and the wildcard means the loopback.
pub(crate) fn on_wire(address: SocketAddr) -> SocketAddr {
    let ip = address.ip().to_canonical();
    let ip = if ip.is_unspecified() {
        loopback(ip)
    } else {
        ip
    };
    (ip, address.port()).into()
}
