//! The other containers of the same home on this host. After a reboot of home one of them may wait for hours, with changes that
//! `--fetch` is to get. So that job first has each one check whether its deputy still answers.

use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::Arc;

use nix::poll::PollFlags;
use protocol::contact::SHORT_WAIT;
use protocol::transport::key_bytes::{random_bytes, to_hex};
use socket2::{Domain, Socket, Type};

use super::files::Files;
use super::keeper::Keeper;
use crate::requests::{abstract_names, check_peer};
use crate::sockets::abstract_address;
use crate::threads;

/// The abstract name of this container's socket, in two parts. Its siblings have the same first one.
pub(super) struct Siblings {
    family: String,
    own: String,
}

impl Siblings {
    /// Starts to answer. A connection is closed when home has answered, or at the end of this process.
    pub(super) fn join(files: &Arc<Files>, keeper: &Arc<Keeper>) -> anyhow::Result<Siblings> {
        let siblings = Siblings {
            family: format!("homenode-container-{}-", keeper.shelf.key),
            own: to_hex(&random_bytes()?)[..16].to_owned(),
        };
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(
            [&*siblings.family, &siblings.own].concat(),
        )?)?;
        let (files, keeper) = (Arc::clone(files), Arc::clone(keeper));
        threads::spawn("siblings", move || {
            let asking = listener.incoming().map_while(Result::ok);
            for socket in asking.filter(|socket| check_peer(socket).is_ok()) {
                if !files.ping(SHORT_WAIT) {
                    keeper.lose_home();
                    std::mem::forget(socket);
                }
            }
        })?;
        Ok(siblings)
    }

    /// Returns when all that have lost their deputy have saved their changes, or the job's `leader` has ended.
    pub(super) fn check(&self, leader: &UnixStream) {
        let connect = |name: String| {
            // Another user may have such a name, and a full queue.
            let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None).ok()?;
            let address = abstract_address(format!("{}{name}", self.family).as_bytes()).ok()?;
            socket
                .connect(&address)
                .and_then(|()| socket.set_nonblocking(false))
                .ok()?;
            let socket = UnixStream::from(socket);
            check_peer(&socket).ok().map(|()| socket)
        };
        let names = abstract_names(&self.family).unwrap_or_default();
        let others = names.into_iter().filter(|name| *name != self.own);
        for socket in Vec::from_iter(others.filter_map(connect)) {
            let ends = [&socket, leader].map(|it| Some((it.as_fd(), PollFlags::POLLIN)));
            while threads::poll(ends, None).iter().all(PollFlags::is_empty) {}
        }
    }
}
