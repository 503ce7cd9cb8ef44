//! Home's network in a container. Every address is local on the container's loopback. So a job's sockets are real ones,
//! and their peers are *stand-ins*: sockets of this process that have the addresses of the true peers.
//!
//! A container with its host's network has only those of home's sockets that are files.

mod connections;
mod datagrams;
mod filters;
mod packets;
mod routes;
mod sockets;
mod tcp;
mod twins;
mod unix;

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar};
use std::time::Duration;

use socket2::Socket;
use sys::thread::{Ranked, lock};

use super::calls::{Call, Verdict};
use super::files::Files;
use super::questions::Questions;
use crate::host::lock_order;
use crate::shared::sockets::{Addresses, Kind, News, Notice};
use crate::shared::threads;
use crate::shared::wire::{StreamId, ToHome};
pub(super) use connections::Connections;
use sockets::{Address, Factory};
pub(super) use sockets::{configure, make_socket};

/// How soon a twin follows the end of its socket.
const REAP_EVERY: Duration = Duration::from_millis(100);

pub(super) struct Network {
    files: Arc<Files>,
    questions: Arc<Questions>,
    factory: Factory,
    /// `None`: the network is the host's.
    wire: Option<packets::Wire>,
    table: Ranked<Table>,
    filled: Condvar,
    pub(super) connections: Connections,
}

struct Table {
    addresses: Addresses,
    twins: twins::Twins,
    datagrams: datagrams::Datagrams,
}

impl Table {
    fn is_empty(&self) -> bool {
        self.twins.is_empty() && self.datagrams.is_empty()
    }
}

impl Network {
    /// Brings the container's loopback up, unless its network `is_of_host`.
    /// Its init makes sockets when it is asked on `factory`.
    pub(super) fn start(
        files: &Arc<Files>,
        questions: &Arc<Questions>,
        factory: UnixStream,
        is_of_host: bool,
    ) -> io::Result<Arc<Network>> {
        let factory = Factory::new(factory);
        let open_wire = || routes::bring_up(&factory).and_then(|()| packets::Wire::open(&factory));
        let network = Arc::new(Network {
            files: Arc::clone(files),
            questions: Arc::clone(questions),
            wire: (!is_of_host).then(open_wire).transpose()?,
            factory,
            table: Ranked::new(
                &lock_order::TABLE,
                Table {
                    addresses: Addresses::default(),
                    twins: twins::Twins::new()?,
                    datagrams: datagrams::Datagrams::default(),
                },
            ),
            filled: Condvar::new(),
            connections: Connections::new(files),
        });
        let own = Arc::clone(&network);
        threads::spawn("datagrams", move || {
            while let Some(wire) = &own.wire {
                wire.await_datagram();
                own.change(|table| own.forward_datagrams(table));
            }
        })?;
        let own = Arc::clone(&network);
        threads::spawn("twins", move || {
            loop {
                drop(own.table.wait(&own.filled, None, |table| !table.is_empty()));
                std::thread::sleep(REAP_EVERY);
                own.catch_up();
            }
        })?;
        Ok(network)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = lock(&self.table);
        let was_empty = table.is_empty();
        let result = change(&mut table);
        if was_empty && !table.is_empty() {
            self.filled.notify_one();
        }
        result
    }

    fn tell(&self, notice: Notice) {
        self.files.home.send(&ToHome::Network(notice));
    }

    /// Tells home of the datagrams that jobs have sent, and of the sockets that they have closed.
    pub(super) fn catch_up(&self) {
        self.change(|table| {
            let open = table.twins.open_sockets();
            // Afterwards, since a socket may send just before its end.
            self.forward_datagrams(table);
            let closed = table.twins.retain(&open).into_iter();
            closed
                .chain(table.datagrams.retain(&open))
                .for_each(|twin| self.tell(Notice::Close(twin)));
        });
    }

    /// Serves bind(2), listen(2) and connect(2).
    pub(super) fn serve(self: &Arc<Self>, call: &Call<'_>) -> io::Result<Verdict> {
        let socket = Socket::from(call.descriptor(0)?);
        let Some(kind) = sockets::kind(&socket) else {
            return Ok(Verdict::Proceed);
        };
        if call.number() == libc::SYS_listen {
            let is_relayed = self.wire.is_some() || socket.local_addr()?.as_pathname().is_some();
            return if is_relayed {
                self.listen(call, &socket, kind)
            } else {
                Ok(Verdict::Proceed)
            };
        }
        match (call.number(), Address::of(call, &socket)?, kind) {
            (_, None, _) | (libc::SYS_bind, Some(Address::Path(_)), _) => Ok(Verdict::Proceed),
            (_, Some(Address::Internet(_) | Address::Abstract(_)), _) if self.wire.is_none() => {
                Ok(Verdict::Proceed)
            }
            (libc::SYS_bind, Some(Address::Internet(at)), _) => self.bind(call, &socket, kind, at),
            (libc::SYS_bind, Some(Address::Abstract(_)), Kind::Datagram) => Ok(Verdict::Proceed),
            (libc::SYS_bind, Some(Address::Abstract(name)), _) => {
                self.bind_abstract(call, &socket, kind, &name)
            }
            (_, Some(Address::Internet(to)), Kind::Datagram) => self.connect_udp(&socket, to),
            (_, Some(Address::Internet(to)), _) => self.connect_tcp(call, &socket, to),
            (_, Some(Address::Abstract(name)), _) => {
                self.connect_abstract(call, socket, kind, name)
            }
            (_, Some(Address::Path(path)), _) => self.connect_path(call, socket, kind, &path),
        }
    }

    /// Takes in home's news.
    pub(super) fn hear(&self, news: News) {
        match news {
            News::Addresses(_) | News::Accepted { ends: Some(_), .. } if self.wire.is_none() => {}
            News::Addresses(addresses) => {
                let mut table = lock(&self.table);
                routes::follow(&self.factory, &table.addresses, &addresses);
                table.addresses = addresses;
            }
            News::Accepted { twin, number, ends } => {
                let (stand_in, is_local) = match ends {
                    Some((peer, own)) => (self.accept_tcp(peer, own), self.is_local(peer)),
                    None => (self.accept_unix(twin), true),
                };
                self.connections
                    .relay(StreamId::Incoming(number), stand_in, is_local);
            }
            News::Datagram { twin, peer, bytes } => self.deliver(twin, peer, bytes),
        }
    }

    fn is_local(&self, address: std::net::SocketAddr) -> bool {
        lock(&self.table).addresses.is_local(address.ip())
    }
}
