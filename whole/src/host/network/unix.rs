//! Connections of Unix sockets with peers at home. As natively, connect(2) returns when the peer's kernel has answered.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use replica::NodeId;
use rustix::fs::FileType;
use socket2::{Domain, SockAddr, Socket, Type};
use sys::thread::lock;

use super::Network;
use super::sockets::inode;
use super::twins::{self, Bound};
use crate::host::calls::{Call, Verdict};
use crate::shared::by_proc;
use crate::shared::error;
use crate::shared::sockets::{Endpoint, Kind, Notice, Twin, abstract_address};
use crate::shared::wire::{Question, StreamId};

/// How soon a call tries again if the listener's queue is full.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Whether a socket of this machine is bound to a file. A connection of another type finds that out, and is never seen by its listener.
fn is_bound_here(file: &OwnedFd) -> io::Result<bool> {
    let probed =
        Socket::new(Domain::UNIX, Type::DGRAM, None)?.connect(&SockAddr::unix(by_proc(file))?);
    Ok(!probed.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused))
}

impl Network {
    pub(super) fn connect_path(
        self: &Arc<Self>,
        call: &Call<'_>,
        socket: Socket,
        kind: Kind,
        path: &Path,
    ) -> io::Result<Verdict> {
        // The kernel finds the same error.
        let Ok(file) = call.open(libc::AT_FDCWD, path, true) else {
            return Ok(Verdict::Proceed);
        };
        match call.identify(file)? {
            Some(found) if found.kind == FileType::Socket && !is_bound_here(&found.file)? => {
                self.connect_home(call, socket, kind, &Endpoint::File(found.id))
            }
            _ => Ok(Verdict::Proceed),
        }
    }

    pub(super) fn connect_abstract(
        self: &Arc<Self>,
        call: &Call<'_>,
        socket: Socket,
        kind: Kind,
        name: Vec<u8>,
    ) -> io::Result<Verdict> {
        let to = Endpoint::Abstract(name.into());
        let is_own = lock(&self.table)
            .twins
            .bound
            .values()
            .any(|bound| bound.binding.at == to);
        match is_own {
            true => Ok(Verdict::Proceed),
            false => self.connect_home(call, socket, kind, &to),
        }
    }

    fn connect_home(
        self: &Arc<Self>,
        call: &Call<'_>,
        socket: Socket,
        kind: Kind,
        to: &Endpoint,
    ) -> io::Result<Verdict> {
        if socket.peer_addr().is_ok() || socket.is_listener()? {
            return Ok(Verdict::Proceed);
        }
        // The twin of a listener that has just been closed would accept.
        self.catch_up();
        let blocks = !socket.nonblocking()?;
        // A socket for datagrams never hears that its peer is closed, so one for packets takes its place.
        let (socket, inner) = match kind {
            Kind::Datagram => (
                self.factory.make(Domain::UNIX, Type::SEQPACKET, 0)?,
                Kind::Packets,
            ),
            _ => (socket, kind),
        };
        let socket = Arc::new(socket);
        loop {
            let (network, of_job) = (Arc::clone(self), Arc::clone(&socket));
            let question = Question::Connect {
                kind,
                to: to.clone(),
                twin: None,
            };
            let answer = self.questions.ask(question, move |ticket, answer| {
                answer?;
                let is_relayed = network.connections.relay(
                    StreamId::Outgoing(ticket),
                    network.pair_with(&of_job, inner),
                    true,
                );
                is_relayed.then_some(()).ok_or(libc::ENOBUFS)
            });
            // No signal may come between the connection and its answer, so this waits even for a thread that has gone.
            match answer.recv().unwrap_or(Err(libc::EIO)) {
                Ok(()) => {
                    if inner != kind {
                        socket
                            .set_nonblocking(!blocks)
                            .and_then(|()| call.replace(&*socket))?;
                    }
                    call.commit();
                    return Ok(Verdict::Done);
                }
                Err(libc::EAGAIN) if blocks => call.sleep(RETRY_AFTER)?,
                // The container may have a socket that we have not heard of.
                Err(libc::ECONNREFUSED | libc::ESTALE) => return Ok(Verdict::Proceed),
                Err(errno) => return Err(error(errno)),
            }
        }
    }

    /// Connects a job's `socket` to a new stand-in, and returns that.
    fn pair_with(&self, socket: &Socket, kind: Kind) -> io::Result<Socket> {
        let listener = self.factory.make(Domain::UNIX, kind.into(), 0)?;
        listener.bind(&abstract_address(
            format!("home-{}", inode(&listener)?).as_bytes(),
        )?)?;
        listener.listen(1)?;
        socket.connect(&listener.local_addr()?)?;
        // In the host's network other users can reach that name, and must not get the peer at home.
        loop {
            let (stand_in, _) = listener.accept4(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK)?;
            if getsockopt(&stand_in, PeerCredentials)?.pid() == std::process::id().cast_signed() {
                return Ok(stand_in);
            }
        }
    }

    pub(super) fn listen_at_file(
        &self,
        call: &Call<'_>,
        socket: &Socket,
        kind: Kind,
        backlog: i32,
    ) -> io::Result<Verdict> {
        let Some(found) = call.identify(sys::socket::bound_file(socket)?)? else {
            return Ok(Verdict::Proceed);
        };
        socket.listen(backlog)?;
        let (twin, node) = (Twin::Bound(inode(socket)?), found.id);
        let bound = Bound {
            binding: twins::binding(socket, kind, Endpoint::File(node)),
            file: Some(found.file),
            is_listening: true,
        };
        self.change(|table| table.twins.add(socket, bound))?;
        self.announce_listener(twin, kind, node);
        Ok(Verdict::Done)
    }

    /// Has home listen at the file `node`, as soon as it has that file.
    pub(super) fn announce_listener(&self, twin: Twin, kind: Kind, node: NodeId) {
        let after = lock(&self.files.state).replica.creation_entry(node);
        self.tell(Notice::ListenAtFile {
            twin,
            kind,
            node,
            after,
        });
    }

    /// Connects to the job's listener that has this twin.
    pub(super) fn accept_unix(&self, twin: Twin) -> io::Result<Socket> {
        let table = lock(&self.table);
        let bound = match twin {
            Twin::Bound(inode) => table.twins.bound.get(&inode),
            Twin::Sender(_) => None,
        };
        let (kind, address) =
            match bound.map(|bound| (bound.binding.kind, &bound.binding.at, &bound.file)) {
                Some((kind, _, Some(file))) => (kind, SockAddr::unix(by_proc(file))?),
                Some((kind, Endpoint::Abstract(name), _)) => (kind, abstract_address(name)?),
                _ => return Err(error(libc::ECONNREFUSED)),
            };
        let socket = self.factory.make(Domain::UNIX, kind.into(), 0)?;
        socket.connect(&address).map(|()| socket)
    }
}
