//! The other containers of the same home on this host. After a reboot of home one of them may wait for hours, with changes that
//! `--fetch` is to get. So that job first has each one check whether its deputy still answers. If not, a container
//! without processes ends. So does one that only fetches. One with other processes saves their changes so far, and
//! lives on.

use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::Arc;

use nix::poll::PollFlags;
use protocol::contact::SHORT_WAIT;
use protocol::transport::key_bytes::{random_bytes, to_hex};
use socket2::{Domain, Socket, Type};
use sys::thread::lock;

use super::files::Files;
use super::files::saver::Saver;
use super::terminator::Terminator;
use crate::shared::requests::check_peer;
use crate::shared::sockets::abstract_address;
use crate::shared::threads;

/// The abstract name of this container's socket, in two parts. Its siblings have the same first one.
pub(super) struct Siblings {
    family: String,
    own: String,
}

impl Siblings {
    /// Starts to answer. A connection is closed when that is done, and gets a byte before if processes run without
    /// home.
    pub(super) fn join(
        files: &Arc<Files>,
        terminator: &Arc<Terminator>,
        saver: &Arc<Saver>,
    ) -> anyhow::Result<Siblings> {
        let siblings = Siblings {
            family: format!("homenode-container-{}-", saver.shelf.key),
            own: to_hex(&random_bytes()?)[..16].to_owned(),
        };
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(
            [&*siblings.family, &siblings.own].concat(),
        )?)?;
        let (files, terminator, saver) =
            (Arc::clone(files), Arc::clone(terminator), Arc::clone(saver));
        threads::spawn("siblings", move || {
            let asking = listener.incoming().map_while(Result::ok);
            for mut socket in asking.filter(|socket| check_peer(socket).is_ok()) {
                let has_home = !lock(&files.state).is_lost && files.ping(SHORT_WAIT);
                let is_busy = lock(&files.state).is_busy && !saver.only_fetches();
                if !has_home && is_busy && !terminator.is_killing() {
                    saver.save_so_far(&terminator.being_written(None));
                    // The fetch may have been interrupted.
                    let _ = socket.write_all(&[0]);
                } else if !has_home {
                    terminator.lose_home();
                    saver.await_rest();
                }
                saver.save();
            }
        })?;
        Ok(siblings)
    }

    /// Returns when all that have lost their deputy have saved their changes, or the job's `leader` has ended.
    /// Returns whether one of them still has processes.
    pub(super) fn check(&self, leader: &UnixStream) -> bool {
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
        let names = sys::proc_text::abstract_listeners(&self.family).unwrap_or_default();
        let others = names.into_iter().filter(|name| *name != self.own);
        let mut has_processes = false;
        for mut socket in Vec::from_iter(others.filter_map(connect)) {
            let ends = [&socket, leader].map(|it| Some((it.as_fd(), PollFlags::POLLIN)));
            let answered = std::iter::repeat_with(|| threads::poll(ends, None))
                .find(|ready| *ready != [PollFlags::empty(); 2]);
            let has_answered = answered.is_some_and(|[own, _]| !own.is_empty());
            has_processes |= has_answered && socket.read(&mut [0]).is_ok_and(|bytes| bytes > 0);
        }
        has_processes
    }
}
