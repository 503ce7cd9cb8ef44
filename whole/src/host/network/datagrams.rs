//! UDP. Each datagram of a job is captured. One that is for no socket of the container is sent by the twin of its socket.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use serde_bytes::ByteBuf;
use socket2::{Socket, Type};
use sys::thread::lock;

use super::packets::{self, Ends};
use super::{Network, Table, filters};
use crate::host::calls::Verdict;
use crate::shared::sockets::{
    Endpoint, Kind, NAME_SERVER_PORT, Notice, QUEUED_BYTES_MAX, Twin, on_wire,
};

/// An unbound socket is forgotten after this silence, as by a NAT, or if there are too many.
const SILENCE_MAX: Duration = Duration::from_secs(180);
const SENDERS_MAX: usize = 1024;
/// Most datagrams that are forwarded before other work gets its turn.
const BURST: usize = 1024;

#[derive(Default)]
pub(super) struct Datagrams {
    senders: HashMap<SocketAddr, Sender>,
    /// They keep the host's kernel from telling connected sockets that nobody has the peer's port.
    stand_ins: HashMap<SocketAddr, StandIn>,
    room: Vec<u8>,
}

/// A socket of a job that has sent without being bound.
struct Sender {
    heard: Instant,
    has_twin: bool,
    /// Whether it has sent to a socket of the container, which may answer.
    has_own_peer: bool,
}

struct StandIn {
    _socket: Socket,
    /// The inode numbers of the sockets that are connected to it.
    users: Vec<u64>,
}

impl Datagrams {
    pub(super) fn is_empty(&self) -> bool {
        self.senders.is_empty() && self.stand_ins.is_empty()
    }

    /// Frees a port for a job.
    pub(super) fn vacate(&mut self, port: u16) {
        self.stand_ins.retain(|at, _| at.port() != port);
    }

    /// Forgets what no `open` socket needs. Returns the twins that are to be closed.
    pub(super) fn retain(&mut self, open: &HashSet<u64>) -> Vec<Twin> {
        self.stand_ins.retain(|_, stand_in| {
            stand_in.users.retain(|user| open.contains(user));
            !stand_in.users.is_empty()
        });
        self.forget(|sender| sender.heard.elapsed() > SILENCE_MAX)
    }

    fn forget(&mut self, is_old: impl Fn(&Sender) -> bool) -> Vec<Twin> {
        let old = self.senders.extract_if(|_, sender| is_old(sender));
        old.filter(|(_, sender)| sender.has_twin)
            .map(|(from, _)| Twin::Sender(from))
            .collect()
    }

    /// Forgets the older half of the senders, if there is no room for another.
    fn make_room(&mut self) -> Vec<Twin> {
        if self.senders.len() < SENDERS_MAX {
            return Vec::new();
        }
        let mut times = Vec::from_iter(self.senders.values().map(|sender| sender.heard));
        let median = *times.select_nth_unstable(SENDERS_MAX / 2).1;
        self.forget(|sender| sender.heard <= median)
    }
}

impl Table {
    /// Returns the twin that is to send a datagram. `None`: it stays in the container.
    fn route(&mut self, Ends { from, to }: Ends) -> Option<Twin> {
        let has_socket = self.twins.at(Kind::Datagram, to).next().is_some()
            || self
                .datagrams
                .senders
                .get(&to)
                .is_some_and(|sender| sender.has_own_peer);
        let is_own = self.addresses.is_local(to.ip()) && has_socket;
        let leaves = !is_own && !to.ip().is_multicast() && to.ip() != std::net::Ipv4Addr::BROADCAST;
        if let Some((inode, _)) = self.twins.at(Kind::Datagram, from).next() {
            return leaves.then_some(Twin::Bound(inode));
        }
        let heard = Instant::now();
        let sender = self.datagrams.senders.entry(from).or_insert(Sender {
            heard,
            has_twin: false,
            has_own_peer: false,
        });
        sender.heard = heard;
        sender.has_twin |= leaves;
        sender.has_own_peer |= is_own;
        leaves.then_some(Twin::Sender(from))
    }
}

impl Network {
    pub(super) fn connect_udp(&self, socket: &Socket, address: SocketAddr) -> io::Result<Verdict> {
        let to = on_wire(address);
        self.change(|table| {
            if to.port() == 0 || table.twins.at(Kind::Datagram, to).next().is_some() {
                return Ok(Verdict::Proceed);
            }
            let user = table.twins.watch(socket)?;
            if let Some(stand_in) = table.datagrams.stand_ins.get_mut(&to) {
                stand_in.users.retain(|other| *other != user);
                stand_in.users.push(user);
            } else if let Ok(stand_in) = self.factory.make_for(to, Type::DGRAM)
                && stand_in.attach_filter(&filters::NOTHING).is_ok()
                // EADDRINUSE: a socket of a job has the port, and silences the kernel as well.
                && stand_in.bind(&to.into()).is_ok()
            {
                table.datagrams.stand_ins.insert(
                    to,
                    StandIn {
                        _socket: stand_in,
                        users: vec![user],
                    },
                );
            }
            Ok(Verdict::Proceed)
        })
    }

    /// Sends home what has been captured.
    pub(super) fn forward_datagrams(&self, table: &mut Table) {
        let Some(wire) = &self.wire else { return };
        let mut room = std::mem::take(&mut table.datagrams.room);
        room.resize(packets::BYTES_MAX, 0);
        for _ in 0..BURST {
            let Some((ends @ Ends { to, .. }, bytes)) = wire.capture(&mut room) else {
                break;
            };
            table
                .datagrams
                .make_room()
                .into_iter()
                .for_each(|twin| self.tell(Notice::Close(twin)));
            if let Some(twin) = table
                .route(ends)
                .filter(|_| self.files.home.queued_bytes() < QUEUED_BYTES_MAX)
            {
                let sees_files = table.addresses.is_local(to.ip()) && to.port() != NAME_SERVER_PORT;
                let after = if sees_files {
                    self.files.barrier()
                } else {
                    self.files.promised()
                };
                self.tell(Notice::Datagram {
                    twin,
                    to,
                    after,
                    bytes: bytes.to_vec().into(),
                });
            }
        }
        table.datagrams.room = room;
    }

    /// Gives the socket of a twin what that has received from `peer`.
    pub(super) fn deliver(&self, twin: Twin, peer: SocketAddr, bytes: Result<ByteBuf, i32>) {
        let Some(wire) = &self.wire else { return };
        let mut table = lock(&self.table);
        let own = match twin {
            Twin::Sender(own) => {
                table
                    .datagrams
                    .senders
                    .entry(own)
                    .and_modify(|sender| sender.heard = Instant::now());
                own
            }
            Twin::Bound(inode) => {
                match table.twins.bound.get(&inode).map(|bound| &bound.binding.at) {
                    Some(Endpoint::Internet(at)) if at.ip().to_canonical().is_unspecified() => {
                        (table.addresses.source_for(peer.ip()), at.port()).into()
                    }
                    Some(Endpoint::Internet(at)) => on_wire(*at),
                    _ => return,
                }
            }
        };
        let ends = Ends {
            from: peer,
            to: own,
        };
        match bytes {
            Ok(bytes) => wire.send_datagram(ends, &bytes),
            Err(errno) => wire.refuse_datagram(ends.reversed(), errno),
        }
    }
}
