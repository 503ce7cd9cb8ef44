//! Home's sockets for a container: its connections, and the [twins](crate::shared::sockets) of its own sockets.

pub(super) mod traffic;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use confine::hints::Denial;
use socket2::{Domain, SockAddr, Socket};
use sys::thread::lock;

use super::parts::Deputy;
use super::servers::Server;
use super::state::State;
use super::streams::HomeSide;
use crate::shared::by_proc;
use crate::shared::interfaces;
use crate::shared::job::Channel;
use crate::shared::sockets::{Addresses, Endpoint, Kind, News, Twin, abstract_address};
use crate::shared::stream::{self, End, Stream};
use crate::shared::wire::{StreamId, Ticket, ToHost};

/// Most addresses that a container gets.
const ADDRESSES_MAX: usize = 256;
/// Addresses that are reserved for documentation, so the default routes lead to them. Nothing is sent there.
const FAR_AWAY: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

pub(super) fn errno(error: io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EINVAL)
}

/// Records that `--confine` keeps the container from this address. Returns the job's error.
pub(super) fn deny(deputy: &Deputy, address: &Endpoint) -> io::Error {
    lock(&deputy.mirror).note_denial(match address {
        Endpoint::Internet(_) => Denial::Network,
        _ => Denial::Other("a Unix socket with an abstract name".to_owned()),
    });
    io::Error::from_raw_os_error(libc::EACCES)
}

/// Returns the wildcard address of the same family.
fn any_like(address: IpAddr) -> SocketAddr {
    match address {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        IpAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// Tells the container home's present addresses.
pub(super) fn announce_addresses(deputy: &Deputy) {
    let source = |peer: IpAddr| {
        let socket = UdpSocket::bind(any_like(peer)).ok()?;
        socket
            .connect((peer, 9))
            .and_then(|()| socket.local_addr())
            .ok()
            .map(|own| own.ip())
    };
    let mut all = Vec::new();
    for address in FAR_AWAY
        .into_iter()
        .filter_map(source)
        .chain(interfaces::addresses())
    {
        if interfaces::is_external(&address) && !all.contains(&address) && all.len() < ADDRESSES_MAX
        {
            all.push(address);
        }
    }
    lock(&deputy.state).streams.addresses = Addresses(all.clone());
    deputy
        .host
        .send(&ToHost::Network(News::Addresses(Addresses(all))));
}

/// Begins to relay a reserved connection, and sends the message by which the host learns of it.
fn relay(deputy: &Arc<Deputy>, id: StreamId, socket: Socket, message: &ToHost) {
    let peer = socket.peer_addr().ok().and_then(|peer| peer.as_socket());
    // The job's socket has decided when to send. A Unix socket lacks the option.
    let _ = socket.set_tcp_nodelay(true);
    let is_local = peer.is_none_or(|peer| {
        lock(&deputy.state)
            .streams
            .addresses
            .is_local(peer.ip().to_canonical())
    });
    start(
        deputy,
        id,
        (socket.into(), Channel::Connection),
        is_local,
        message,
    );
}

/// The same for any file.
pub(super) fn start(
    deputy: &Arc<Deputy>,
    id: StreamId,
    end: (OwnedFd, Channel),
    is_local: bool,
    message: &ToHost,
) -> Option<Arc<Stream>> {
    start_within(deputy, &mut lock(&deputy.state), id, end, is_local, message)
}

/// The same for a caller that has locked the `state`.
pub(super) fn start_within(
    deputy: &Arc<Deputy>,
    state: &mut State,
    id: StreamId,
    (file, channel): (OwnedFd, Channel),
    is_local: bool,
    message: &ToHost,
) -> Option<Arc<Stream>> {
    let side = Arc::new(HomeSide {
        deputy: Arc::clone(deputy),
        is_local,
    });
    state.streams.connecting -= 1;
    // Under the lock, so that the stream exists when the host's first step comes.
    deputy.host.send(message);
    if state.is_lost() || state.streams.open.contains_key(&id) {
        return None;
    }
    let stream = Stream::start(
        id,
        file.into(),
        (channel, End::Original),
        Arc::clone(&side) as _,
    );
    let stream = stream.inspect_err(|_| stream::refuse(&*side, id)).ok()?;
    state.streams.open.insert(id, Arc::clone(&stream));
    Some(stream)
}

/// Makes a connection for a job, with the socket of its `twin` if it has one, and answers.
pub(super) fn connect(
    deputy: &Arc<Deputy>,
    ticket: Ticket,
    kind: Kind,
    to: Endpoint,
    twin: Option<Twin>,
) {
    let refuse =
        move |deputy: &Deputy, errno| deputy.host.send(&ToHost::Answer(ticket, Err(errno)));
    if kind == Kind::Datagram && matches!(to, Endpoint::Internet(_))
        || !lock(&deputy.state).streams.reserve()
    {
        return refuse(deputy, libc::ENOBUFS);
    }
    let fail = move |deputy: &Deputy, error| {
        lock(&deputy.state).streams.connecting -= 1;
        refuse(deputy, errno(error));
    };
    let bound = twin.and_then(|twin| deputy.twins.take(twin));
    let work = move |deputy: &Arc<Deputy>| match dial(deputy, kind, &to, bound) {
        Ok(socket) => {
            let server = Server::of(&socket, &lock(&deputy.state).streams.addresses);
            relay(
                deputy,
                StreamId::Outgoing(ticket),
                socket,
                &ToHost::Answer(ticket, Ok(None)),
            );
            server
                .into_iter()
                .for_each(|server| deputy.servers.note(server));
        }
        Err(error) => fail(deputy, error),
    };
    if let Err(error) = deputy.start("connect", work) {
        fail(deputy, error);
    }
}

fn dial(deputy: &Deputy, kind: Kind, to: &Endpoint, bound: Option<Socket>) -> io::Result<Socket> {
    let unix = |address: SockAddr| {
        // A full queue is the job's to wait for.
        let socket = Socket::new(Domain::UNIX, socket2::Type::from(kind).nonblocking(), None)?;
        socket.connect(&address).map(|()| socket)
    };
    match to {
        Endpoint::Abstract(name) => unix(abstract_address(name)?),
        Endpoint::File(node) => {
            let file = deputy.with_mirror(|mirror| mirror.open_socket(*node))?;
            unix(SockAddr::unix(by_proc(&file))?)
        }
        Endpoint::Internet(to) => {
            let socket = bound.map_or_else(
                || Socket::new(Domain::for_address(*to), socket2::Type::STREAM, None),
                Ok,
            )?;
            socket.set_nonblocking(false)?;
            socket.connect(&as_seen_by(&socket, *to))?;
            socket.set_nonblocking(true).map(|()| socket)
        }
    }
}

/// Returns an address in the family of a socket.
fn as_seen_by(socket: &Socket, address: SocketAddr) -> SockAddr {
    match address {
        SocketAddr::V4(v4) if socket.domain().is_ok_and(|domain| domain == Domain::IPV6) => {
            SocketAddr::from((v4.ip().to_ipv6_mapped(), v4.port())).into()
        }
        _ => address.into(),
    }
}
