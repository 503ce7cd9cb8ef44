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
use super::sockets::inode;
use super::{Network, filters};
use crate::host::calls::{Call, Verdict, error};
use crate::sockets::{Endpoint, Kind, Twin, on_wire};
use crate::wire::{Question, StreamId};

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

fn next_sequence_number(socket: &Socket) -> io::Result<u32> {
    in_repair(socket, || {
        set_integer_option(socket, libc::SOL_TCP, libc::TCP_REPAIR_QUEUE, SEND_QUEUE)?;
        integer_option(socket, libc::SOL_TCP, libc::TCP_QUEUE_SEQ).map(i32::cast_unsigned)
    })
}

fn is_under_way(result: &io::Result<()>) -> bool {
    result
        .as_ref()
        .is_err_and(|error| error.raw_os_error() == Some(libc::EINPROGRESS))
}

impl Network {
    pub(super) fn connect_tcp(
        self: &Arc<Self>,
        call: &Call<'_>,
        socket: &Socket,
        address: SocketAddr,
    ) -> io::Result<Verdict> {
        let (to, inode, table) = (on_wire(address), inode(socket)?, lock(&self.table));
        let is_local = table.addresses.is_local(to.ip());
        if is_local
            && table
                .twins
                .at(Kind::Stream, to)
                .any(|(_, bound)| bound.is_listening)
            || socket.is_listener()?
        {
            return Ok(Verdict::Proceed);
        }
        let twin = table
            .twins
            .bound
            .contains_key(&inode)
            .then_some(Twin::Bound(inode));
        drop(table);
        call.commit();
        socket.attach_filter(&filters::NO_REFUSAL)?;
        let blocks = !socket.nonblocking()?;
        socket.set_nonblocking(true)?;
        let begun = socket.connect(&address.into());
        socket.set_nonblocking(!blocks)?;
        match begun {
            // An earlier call has begun it.
            Err(error) if error.raw_os_error() == Some(libc::EALREADY) => {
                return Ok(Verdict::Proceed);
            }
            _ if !is_under_way(&begun) => return begun.map(|()| Verdict::Done),
            _ => {}
        }
        // Otherwise a listener that we have not heard of has answered.
        if socket.peer_addr().is_err() {
            let from = on_wire(
                socket
                    .local_addr()?
                    .as_socket()
                    .ok_or(error(libc::EINVAL))?,
            );
            let (ends, next, network) = (
                Ends { from, to },
                next_sequence_number(socket)?,
                Arc::clone(self),
            );
            let question = Question::Connect {
                kind: Kind::Stream,
                to: Endpoint::Internet(to),
                twin,
            };
            self.questions.ask(question, move |ticket, answer| {
                let errno = match answer {
                    Ok(_)
                        if network.connections.relay(
                            StreamId::Outgoing(ticket),
                            network.stand_in(ends.reversed()),
                            is_local,
                        ) =>
                    {
                        return;
                    }
                    Ok(_) => libc::ECONNREFUSED,
                    // The job's socket times out by itself.
                    Err(libc::ETIMEDOUT) => return,
                    Err(errno) => errno,
                };
                network.wire.refuse_connection(ends, next, errno);
            });
        }
        Ok(if blocks {
            Verdict::Proceed
        } else {
            Verdict::Begun
        })
    }

    /// Returns a socket that has begun to connect.
    fn stand_in(&self, Ends { from, to }: Ends) -> io::Result<Socket> {
        let socket = self.factory.make_for(from, Type::STREAM)?;
        socket.set_reuse_address(true)?;
        socket.set_tcp_nodelay(true)?;
        bind_by_force(&socket, from)?;
        let begun = socket.connect(&to.into());
        if !is_under_way(&begun) {
            begun?;
        }
        Ok(socket)
    }

    /// Connects to a job's listener, as `peer` has connected to its twin's address `own`.
    pub(super) fn accept_tcp(&self, peer: SocketAddr, own: SocketAddr) -> io::Result<Socket> {
        // A connection within the container may have the same ports.
        self.stand_in(Ends {
            from: peer,
            to: own,
        })
        .or_else(|_| {
            self.stand_in(Ends {
                from: (peer.ip(), 0).into(),
                to: own,
            })
        })
    }
}
