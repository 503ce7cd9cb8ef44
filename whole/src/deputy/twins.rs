//! The [twins](crate::shared::sockets) of a container's sockets.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use foldhash::HashMap;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{setsockopt, sockopt};
use replica::{NodeId, Seq};
use serde_bytes::ByteBuf;
use socket2::{Domain, Socket, Type};
use sys::thread::{Ranked, lock};

use super::lock_order;
use crate::shared::error;
use crate::shared::sockets::{Binding, Endpoint, Kind, Twin, abstract_address};

/// Most twins of one container.
const TWINS_MAX: usize = 8192;

pub(super) struct Twins {
    pub(super) events: Epoll,
    pub(super) table: Ranked<Table>,
}

#[derive(Default)]
pub(super) struct Table {
    pub(super) sockets: HashMap<Twin, Arc<Socket>>,
    /// The twins that are waited for, by their descriptors.
    pub(super) watched: HashMap<i32, (Twin, Kind)>,
    /// What is done when the log is applied up to an entry.
    pub(super) deferred: VecDeque<(Seq, Twin, Arc<Socket>, Work)>,
    pub(super) applied: Seq,
    pub(super) accepted: u64,
}

pub(super) enum Work {
    Listen(NodeId),
    Send(SocketAddr, ByteBuf),
}

impl Table {
    pub(super) fn add(
        &mut self,
        twin: Twin,
        domain: Domain,
        kind: Kind,
    ) -> io::Result<Arc<Socket>> {
        if self.sockets.len() >= TWINS_MAX || self.sockets.contains_key(&twin) {
            return Err(error(libc::ENOBUFS));
        }
        let socket = Arc::new(Socket::new(domain, Type::from(kind).nonblocking(), None)?);
        self.sockets.insert(twin, Arc::clone(&socket));
        Ok(socket)
    }
}

impl Twins {
    pub(super) fn new() -> io::Result<Twins> {
        Ok(Twins {
            events: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            table: Ranked::new(&lock_order::TWINS, Table::default()),
        })
    }

    pub(super) fn watch(&self, table: &mut Table, twin: Twin, kind: Kind) -> io::Result<()> {
        let socket = table.sockets.get(&twin).ok_or(error(libc::EINVAL))?;
        self.events.add(
            &**socket,
            EpollEvent::new(EpollFlags::EPOLLIN, socket.as_raw_fd() as u64),
        )?;
        table.watched.insert(socket.as_raw_fd(), (twin, kind));
        Ok(())
    }

    pub(super) fn remove(&self, table: &mut Table, twin: Twin) -> Option<Arc<Socket>> {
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

    pub(super) fn has(&self, twin: Twin) -> bool {
        lock(&self.table).sockets.contains_key(&twin)
    }

    /// Closes all. The container is lost.
    pub(super) fn clear(&self) {
        *lock(&self.table) = Table::default();
    }

    pub(super) fn bind(&self, twin: Twin, binding: &Binding) -> io::Result<()> {
        let table = &mut *lock(&self.table);
        self.bind_in(table, twin, binding)
            .inspect_err(|_| _ = self.remove(table, twin))
    }

    pub(super) fn bind_in(
        &self,
        table: &mut Table,
        twin: Twin,
        binding: &Binding,
    ) -> io::Result<()> {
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

    pub(super) fn listen(&self, twin: Twin) -> io::Result<()> {
        let table = &mut *lock(&self.table);
        table
            .sockets
            .get(&twin)
            .ok_or(error(libc::EINVAL))?
            .listen(libc::SOMAXCONN)?;
        self.watch(table, twin, Kind::Stream)
    }
}
