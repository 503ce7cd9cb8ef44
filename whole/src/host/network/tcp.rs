//! TCP connections with peers beyond the container.
//!
//! A job's socket begins to connect at once, and does not hear that nobody listens. So it waits, times out and is interrupted as
//! natively. When home is connected, a stand-in connects to that socket, which TCP calls a simultaneous open.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use socket2::{Socket, Type};
use sys::socket::{integer_option, set_integer_option};
use sys::thread::lock;

use super::packets::Ends;
use super::sockets::{inode, own_address};
use super::twins::Bound;
use super::{Network, filters};
use crate::host::calls::{Call, Verdict};
use crate::shared::sockets::{Endpoint, Kind, Twin, on_wire};
use crate::shared::wire::{Question, StreamId};

/// Of `linux/tcp.h`.
const REPAIR_ON: i32 = 1;
const REPAIR_OFF_SILENTLY: i32 = -1;
const SEND_QUEUE: i32 = 2;

/// Calls `act` while a socket is in repair mode, which CRIU uses.
fn in_repair<T>(socket: &Socket, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let reuses_address = socket.reuse_address()?;
    set_integer_option(socket, libc::SOL_TCP, libc::TCP_REPAIR, REPAIR_ON)?;
    let result = act();
    set_integer_option(socket, libc::SOL_TCP, libc::TCP_REPAIR, REPAIR_OFF_SILENTLY)?;
    socket.set_reuse_address(reuses_address).and(result)
}

/// Binds a socket to an address that others may have, too.
pub(super) fn bind_by_force(socket: &Socket, at: SocketAddr) -> io::Result<()> {
    in_repair(socket, || socket.bind(&at.into()))
}

/// Lets a socket listen although stand-ins have its port.
pub(super) fn listen_beside_stand_ins(socket: &Socket, backlog: i32) -> io::Result<()> {
    let reuses_address = socket.reuse_address()?;
    let listened = socket
        .set_reuse_address(true)
        .and_then(|()| socket.listen(backlog));
    socket.set_reuse_address(reuses_address).and(listened)
}

fn next_sequence_number(socket: &Socket) -> io::Result<u32> {
    in_repair(socket, || {
        set_integer_option(socket, libc::SOL_TCP, libc::TCP_REPAIR_QUEUE, SEND_QUEUE)?;
        integer_option(socket, libc::SOL_TCP, libc::TCP_QUEUE_SEQ).map(i32::cast_unsigned)
    })
}

/// Begins to connect a socket that does not block. `false`: an earlier attempt has succeeded.
fn begin(socket: &Socket, to: SocketAddr) -> io::Result<bool> {
    match socket.connect(&to.into()) {
        Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => Ok(true),
        ended => ended.map(|()| false),
    }
}

impl Network {
    pub(super) fn connect_tcp(
        self: &Arc<Self>,
        call: &Call<'_>,
        socket: &Socket,
        address: SocketAddr,
    ) -> io::Result<Verdict> {
        let (to, table) = (on_wire(address), lock(&self.table));
        let is_listening = |(_, bound): (_, &Bound)| bound.is_listening;
        let is_own =
            table.addresses.is_local(to.ip()) && table.twins.at(Kind::Stream, to).any(is_listening);
        drop(table);
        if is_own || socket.is_listener()? {
            return Ok(Verdict::Proceed);
        }
        call.commit();
        // Before the job's socket gets its port, which then is another one.
        let stand_in = self.stand_in(to)?;
        socket.attach_filter(&filters::NO_REFUSAL)?;
        let blocks = !socket.nonblocking()?;
        socket.set_nonblocking(true)?;
        let begun = begin(socket, address);
        socket.set_nonblocking(!blocks)?;
        match begun {
            // An earlier call has begun it.
            Err(error) if error.raw_os_error() == Some(libc::EALREADY) => {
                return Ok(Verdict::Proceed);
            }
            Err(error) => return Err(error),
            Ok(false) => return Ok(Verdict::Done),
            // A listener that we have not heard of has answered.
            Ok(true) if socket.peer_addr().is_ok() => {}
            Ok(true) => self.connect_at_home(socket, to, stand_in)?,
        }
        Ok(if blocks {
            Verdict::Proceed
        } else {
            Verdict::Begun
        })
    }

    /// Has home make the connection that a job's `socket` has begun, and ends that socket's wait with the answer.
    fn connect_at_home(
        self: &Arc<Self>,
        socket: &Socket,
        to: SocketAddr,
        stand_in: Socket,
    ) -> io::Result<()> {
        let (from, inode) = (on_wire(own_address(socket)?), inode(socket)?);
        let has_twin = lock(&self.table).twins.bound.contains_key(&inode);
        let question = Question::Connect {
            kind: Kind::Stream,
            to: Endpoint::Internet(to),
            twin: has_twin.then_some(Twin::Bound(inode)),
        };
        let (next, network) = (next_sequence_number(socket)?, Arc::clone(self));
        self.questions.ask(question, move |ticket, answer| {
            let relay = |_| {
                let stand_in = begin(&stand_in, from).map(|_| stand_in);
                let is_relayed = network.connections.relay(
                    StreamId::Outgoing(ticket),
                    stand_in,
                    network.is_local(to),
                );
                is_relayed.then_some(()).ok_or(libc::ECONNREFUSED)
            };
            match answer.and_then(relay) {
                // The job's socket times out by itself.
                Ok(()) | Err(libc::ETIMEDOUT) => {}
                Err(errno) => network
                    .wire
                    .iter()
                    .for_each(|wire| wire.refuse_connection(Ends { from, to }, next, errno)),
            }
        });
        Ok(())
    }

    /// Returns a socket with the address of a `peer`.
    fn stand_in(&self, peer: SocketAddr) -> io::Result<Socket> {
        let socket = self.factory.make_for(peer, Type::STREAM)?;
        socket.set_reuse_address(true)?;
        socket.set_tcp_nodelay(true)?;
        bind_by_force(&socket, peer).map(|()| socket)
    }

    /// Connects to a job's listener, as `peer` has connected to its twin's address `own`.
    pub(super) fn accept_tcp(&self, peer: SocketAddr, own: SocketAddr) -> io::Result<Socket> {
        let connect = |from| {
            self.stand_in(from)
                .and_then(|socket| begin(&socket, own).map(|_| socket))
        };
        // A connection within the container may have the same ports.
        connect(peer).or_else(|_| connect((peer.ip(), 0).into()))
    }
}
