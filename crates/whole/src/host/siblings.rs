//! The other containers of the same home on this host. After a reboot of home one of them may wait for hours, with changes that
//! `--fetch` is to get. So that job first has each one check whether its deputy still answers.

use std::io::{self, Read};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::Arc;

use protocol::contact::SHORT_WAIT;
use protocol::transport::key_bytes::{random_bytes, to_hex};

use super::files::Files;
use super::keeper::Keeper;
use crate::requests::{abstract_names, check_peer};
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
        let listener = UnixListener::bind_addr(&siblings.address(&siblings.own)?)?;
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

    fn address(&self, name: &str) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(format!("{}{name}", self.family))
    }

    /// Returns when all that have lost their deputy have saved their changes.
    pub(super) fn check(&self) {
        let connect = |name: String| {
            let socket = UnixStream::connect_addr(&self.address(&name).ok()?).ok()?;
            check_peer(&socket).ok().map(|()| socket)
        };
        let names = abstract_names(&self.family).unwrap_or_default();
        let others = names.into_iter().filter(|name| *name != self.own);
        for mut socket in Vec::from_iter(others.filter_map(connect)) {
            // An error is its end, too.
            let _ = socket.read(&mut [0]);
        }
    }
}
