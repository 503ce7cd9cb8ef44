//! What passes through the twins. One thread waits for all of them.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use nix::sys::epoll::{EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg};
use replica::Seq;
use serde_bytes::ByteBuf;
use socket2::{Domain, Socket, Type};
use sys::thread::lock;

use super::{any_like, as_seen_by, errno};
use crate::deputy::mirror::Mirror;
use crate::deputy::parts::Deputy;
use crate::deputy::twins::Work;
use crate::shared::sockets::{
    Binding, Endpoint, Kind, NAME_SERVER_PORT, News, Notice, QUEUED_BYTES_MAX, Twin, on_wire,
};
use crate::shared::wire::{StreamId, ToHost};

/// Most work that waits for the log. Further datagrams are dropped.
const DEFERRED_MAX: usize = 1024;
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

pub(crate) fn hear(deputy: &Deputy, notice: Notice) {
    let mut table = lock(&deputy.twins.table);
    let (after, twin, socket, work) = match notice {
        Notice::Close(twin) => return drop(deputy.twins.remove(&mut table, twin)),
        Notice::ListenAtFile {
            twin,
            kind,
            node,
            after,
        } => (
            after,
            twin,
            table.add(twin, Domain::UNIX, kind).ok(),
            Work::Listen(node),
        ),
        Notice::Datagram { twin, to, .. } if !deputy.may_use(&Endpoint::Internet(to)) => {
            drop(table);
            super::deny(deputy, &Endpoint::Internet(to));
            // No other error ends the wait for a name server.
            return tell(deputy, twin, to, Err(libc::ECONNREFUSED));
        }
        Notice::Datagram {
            twin,
            to,
            after,
            bytes,
        } => {
            if table.deferred.len() >= DEFERRED_MAX || bytes.len() > DATAGRAM_BYTES_MAX {
                return;
            } else if !table.sockets.contains_key(&twin) {
                let binding = Binding {
                    kind: Kind::Datagram,
                    at: Endpoint::Internet(any_like(to.ip())),
                    reuses_address: false,
                    reuses_port: false,
                    is_v6_only: false,
                    is_unnamed: false,
                };
                // Without a socket the datagram is lost.
                let _ = deputy.twins.bind_in(&mut table, twin, &binding);
            }
            let is_udp =
                |socket: &&Arc<Socket>| socket.r#type().is_ok_and(|kind| kind == Type::DGRAM);
            (
                after,
                twin,
                table.sockets.get(&twin).filter(is_udp).cloned(),
                Work::Send(to, bytes),
            )
        }
    };
    table
        .deferred
        .extend(socket.map(|socket| (after, twin, socket, work)));
    drop(table);
    advance(deputy, 0);
}

/// Does what has waited for the log, which is now `applied` at least up to this entry.
pub(crate) fn advance(deputy: &Deputy, applied: Seq) {
    let mut table = lock(&deputy.twins.table);
    table.applied = table.applied.max(applied);
    for (after, twin, socket, work) in std::mem::take(&mut table.deferred) {
        match work {
            _ if after > table.applied => table.deferred.push_back((after, twin, socket, work)),
            Work::Listen(node) => {
                // After a failure home's connections are refused, as if the listener had ended.
                let _ = deputy
                    .between_batches(|mirror| mirror.bind_socket(node, &socket))
                    .map_err(io::Error::from)
                    .and_then(|()| socket.listen(libc::SOMAXCONN))
                    .and_then(|()| deputy.twins.watch(&mut table, twin, Kind::Stream));
            }
            Work::Send(to, bytes) => {
                // The first attempt may only meet the error of an earlier datagram.
                let send = || socket.send_to(&bytes, &as_seen_by(&socket, to));
                if let Err(error) = send().or_else(|_| send())
                    && ![libc::EAGAIN, libc::ENOBUFS]
                        .map(Some)
                        .contains(&error.raw_os_error())
                {
                    tell(deputy, twin, to, Err(errno(error)));
                }
            }
        }
    }
}

fn tell(deputy: &Deputy, twin: Twin, peer: SocketAddr, bytes: Result<ByteBuf, i32>) {
    if deputy.host.queued_bytes() < QUEUED_BYTES_MAX {
        deputy
            .host
            .send(&ToHost::Network(News::Datagram { twin, peer, bytes }));
    }
}

/// Returns a datagram or an error that a socket has got, and the peer that it is about.
fn receive(
    socket: &Socket,
    room: &mut [u8],
    is_error: bool,
) -> Option<(SocketAddr, Result<ByteBuf, i32>)> {
    let flags = if is_error {
        MsgFlags::MSG_ERRQUEUE
    } else {
        MsgFlags::empty()
    };
    let mut control = nix::cmsg_space!(libc::sock_extended_err, libc::sockaddr_in6);
    let mut parts = [IoSliceMut::new(room)];
    let Ok(message) =
        recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), flags)
    else {
        // An error that has found no room in the queue would be reported for ever.
        let _ = socket.take_error();
        return None;
    };
    let address = message.address?;
    let v4 = address.as_sockaddr_in().map(|peer| SocketAddr::from(*peer));
    let peer = on_wire(v4.or(address.as_sockaddr_in6().map(|peer| (*peer).into()))?);
    match message.cmsgs().ok()?.next() {
        Some(
            ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _),
        ) => {
            // The job's kernel would take the others for more final than they are.
            (error.ee_errno == libc::ECONNREFUSED as u32).then_some((peer, Err(libc::ECONNREFUSED)))
        }
        _ => {
            let bytes = message.bytes;
            Some((peer, Ok(room[..bytes].to_vec().into())))
        }
    }
}

/// Passes on what the twins get.
pub(crate) fn serve(deputy: &Arc<Deputy>) {
    let (mut events, mut room) = ([EpollEvent::empty(); 64], vec![0; DATAGRAM_BYTES_MAX]);
    loop {
        let count = deputy
            .twins
            .events
            .wait(&mut events, EpollTimeout::NONE)
            .unwrap_or(0);
        for event in &events[..count] {
            // Under the lock, so that a twin that is removed frees its port at once.
            let mut table = lock(&deputy.twins.table);
            let Some(&(twin, kind)) = table.watched.get(&(event.data() as i32)) else {
                continue;
            };
            let Some(socket) = table.sockets.get(&twin) else {
                continue;
            };
            if kind == Kind::Datagram {
                let received = receive(
                    socket,
                    &mut room,
                    event.events().contains(EpollFlags::EPOLLERR),
                );
                drop(table);
                received
                    .into_iter()
                    .for_each(|(peer, bytes)| pass_on(deputy, twin, peer, bytes));
            } else if let Some(connection) = accept(deputy, socket) {
                table.accepted += 1;
                let number = table.accepted;
                drop(table);
                let mut state = lock(&deputy.state);
                if state.link.silence.is_some() {
                    state.streams.connecting -= 1;
                    // It is reset, so that the peer can do without the job.
                    let _ = connection.set_linger(Some(std::time::Duration::ZERO));
                    continue;
                }
                drop(state);
                let address =
                    |address: io::Result<socket2::SockAddr>| address.ok()?.as_socket().map(on_wire);
                let ends = address(connection.peer_addr()).zip(address(connection.local_addr()));
                let news = ToHost::Network(News::Accepted { twin, number, ends });
                deputy.with_mirror(Mirror::catch_up);
                super::relay(deputy, StreamId::Incoming(number), connection, &news);
                deputy.host.send(&ToHost::Ping);
            } else {
                drop(table);
                // Connections or descriptors are short, and the peer waits in the queue.
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
        }
    }
}

fn accept(deputy: &Deputy, listener: &Socket) -> Option<Socket> {
    lock(&deputy.state).streams.reserve().then_some(())?;
    let accepted = listener.accept4(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK);
    accepted
        .inspect_err(|_| lock(&deputy.state).streams.connecting -= 1)
        .ok()
        .map(|(connection, _)| connection)
}

fn pass_on(deputy: &Deputy, twin: Twin, peer: SocketAddr, bytes: Result<ByteBuf, i32>) {
    let is_local = lock(&deputy.state).streams.addresses.is_local(peer.ip());
    if is_local && peer.port() != NAME_SERVER_PORT {
        deputy.with_mirror(Mirror::catch_up);
    }
    tell(deputy, twin, peer, bytes);
}
