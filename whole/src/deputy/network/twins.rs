//! The twins of a container's sockets. One thread waits for all of them.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex};

use foldhash::HashMap;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use replica::{NodeId, Seq};
use serde_bytes::ByteBuf;
use socket2::{Domain, Socket, Type};
use sys::thread::lock;

use super::{any_like, as_seen_by, errno};
use crate::deputy::Deputy;
use crate::deputy::mirror::Mirror;
use crate::shared::error;
use crate::shared::sockets::{
    Binding, Endpoint, Kind, NAME_SERVER_PORT, News, Notice, QUEUED_BYTES_MAX, Twin,
    abstract_address, on_wire,
};
use crate::shared::wire::{StreamId, ToHost};

/// Most twins of one container.
const TWINS_MAX: usize = 8192;
/// Most work that waits for the log. Further datagrams are dropped.
const DEFERRED_MAX: usize = 1024;
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

pub(in crate::deputy) struct Twins {
    events: Epoll,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    sockets: HashMap<Twin, Arc<Socket>>,
    /// The twins that are waited for, by their descriptors.
    watched: HashMap<i32, (Twin, Kind)>,
    /// What is done when the log is applied up to an entry.
    deferred: VecDeque<(Seq, Twin, Arc<Socket>, Work)>,
    applied: Seq,
    accepted: u64,
}

enum Work {
    Listen(NodeId),
    Send(SocketAddr, ByteBuf),
}

impl Table {
    fn add(&mut self, twin: Twin, domain: Domain, kind: Kind) -> io::Result<Arc<Socket>> {
        if self.sockets.len() >= TWINS_MAX || self.sockets.contains_key(&twin) {
            return Err(error(libc::ENOBUFS));
        }
        let socket = Arc::new(Socket::new(domain, Type::from(kind).nonblocking(), None)?);
        self.sockets.insert(twin, Arc::clone(&socket));
        Ok(socket)
    }
}

impl Twins {
    pub(in crate::deputy) fn new() -> io::Result<Twins> {
        Ok(Twins {
            events: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            table: Mutex::default(),
        })
    }

    fn watch(&self, table: &mut Table, twin: Twin, kind: Kind) -> io::Result<()> {
        let socket = table.sockets.get(&twin).ok_or(error(libc::EINVAL))?;
        self.events.add(
            &**socket,
            EpollEvent::new(EpollFlags::EPOLLIN, socket.as_raw_fd() as u64),
        )?;
        table.watched.insert(socket.as_raw_fd(), (twin, kind));
        Ok(())
    }

    fn remove(&self, table: &mut Table, twin: Twin) -> Option<Arc<Socket>> {
        let socket = table.sockets.remove(&twin)?;
        table.watched.remove(&socket.as_raw_fd());
        table
            .deferred
            .retain(|(_, other, _, work)| *other != twin || matches!(work, Work::Send(..)));
        // ENOENT: it has not listened.
        let _ = self.events.delete(&*socket);
        Some(socket)
    }

    /// Gives a twin up, whose socket is to connect.
    pub(super) fn take(&self, twin: Twin) -> Option<Socket> {
        Arc::into_inner(self.remove(&mut lock(&self.table), twin)?)
    }

    pub(in crate::deputy) fn has(&self, twin: Twin) -> bool {
        lock(&self.table).sockets.contains_key(&twin)
    }

    /// Closes all. The container is lost.
    pub(in crate::deputy) fn clear(&self) {
        *lock(&self.table) = Table::default();
    }

    pub(in crate::deputy) fn bind(&self, twin: Twin, binding: &Binding) -> io::Result<()> {
        let table = &mut *lock(&self.table);
        self.bind_in(table, twin, binding)
            .inspect_err(|_| _ = self.remove(table, twin))
    }

    fn bind_in(&self, table: &mut Table, twin: Twin, binding: &Binding) -> io::Result<()> {
        let address = match (&binding.at, binding.kind) {
            (Endpoint::Internet(at), Kind::Stream | Kind::Datagram) => (*at).into(),
            (Endpoint::Abstract(name), Kind::Stream | Kind::Packets) => abstract_address(name)?,
            _ => return Err(error(libc::EINVAL)),
        };
        let socket = table.add(twin, address.domain(), binding.kind)?;
        let share = || {
            socket.set_reuse_address(binding.reuses_address)?;
            socket.set_reuse_port(binding.reuses_port)
        };
        if !address.is_unix() && !binding.is_unnamed {
            share()?;
        }
        if address.is_ipv6() {
            socket.set_only_v6(binding.is_v6_only)?;
        }
        socket.bind(&address)?;
        if binding.is_unnamed {
            share()?;
        }
        if binding.kind == Kind::Datagram {
            setsockopt(&*socket, sockopt::Ipv4RecvErr, &true)?;
            if address.is_ipv6() {
                setsockopt(&*socket, sockopt::Ipv6RecvErr, &true)?;
            }
            self.watch(table, twin, Kind::Datagram)?;
        }
        Ok(())
    }

    pub(in crate::deputy) fn listen(&self, twin: Twin) -> io::Result<()> {
        let table = &mut *lock(&self.table);
        table
            .sockets
            .get(&twin)
            .ok_or(error(libc::EINVAL))?
            .listen(libc::SOMAXCONN)?;
        self.watch(table, twin, Kind::Stream)
    }

    pub(in crate::deputy) fn hear(&self, deputy: &Deputy, notice: Notice) {
        let mut table = lock(&self.table);
        let (after, twin, socket, work) = match notice {
            Notice::Close(twin) => return drop(self.remove(&mut table, twin)),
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
                    let _ = self.bind_in(&mut table, twin, &binding);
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
        self.advance(deputy, 0);
    }

    /// Does what has waited for the log, which is now `applied` at least up to this entry.
    pub(in crate::deputy) fn advance(&self, deputy: &Deputy, applied: Seq) {
        let mut table = lock(&self.table);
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
                        .and_then(|()| self.watch(&mut table, twin, Kind::Stream));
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
pub(in crate::deputy) fn serve(deputy: &Arc<Deputy>) {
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
                if state.silence.is_some() {
                    state.connecting -= 1;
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
    super::reserve(deputy).then_some(())?;
    let accepted = listener.accept4(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK);
    accepted
        .inspect_err(|_| lock(&deputy.state).connecting -= 1)
        .ok()
        .map(|(connection, _)| connection)
}

fn pass_on(deputy: &Deputy, twin: Twin, peer: SocketAddr, bytes: Result<ByteBuf, i32>) {
    let is_local = lock(&deputy.state).addresses.is_local(peer.ip());
    if is_local && peer.port() != NAME_SERVER_PORT {
        deputy.with_mirror(Mirror::catch_up);
    }
    tell(deputy, twin, peer, bytes);
}
