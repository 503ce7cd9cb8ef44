//! The daemon of a cluster that a job makes for itself, with `mosexec --slurm` or `--ssh`. Its socket has an abstract
//! name, so that it leaves nothing behind. It runs as long as somebody holds it.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;

use anyhow::{Context, ensure};
use nix::sys::socket::{UnixAddr, getsockopt, sockopt::PeerCredentials};
use nix::unistd::geteuid;

use super::daemon::{Client, Reply, Request, connect_to};

/// Connects to the daemon whose socket has this abstract name. `None`: none runs.
///
/// # Errors
/// Another user has the socket, or the daemon does not answer.
pub fn connect(name: &str) -> anyhow::Result<Option<Client>> {
    let stream = match connect_to(&UnixAddr::new_abstract(name.as_bytes())?) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Ok(None),
        connected => connected.with_context(|| format!("ask the job's daemon at @{name}"))?,
    };
    let owner = getsockopt(&stream, PeerCredentials)?.uid();
    ensure!(
        owner == geteuid().as_raw() || owner == 0 || geteuid().is_root() && name.starts_with(SSH),
        "user {owner} answers at the socket @{name} in our place"
    );
    Ok(Some(Client(stream)))
}

/// Beginning of the socket's name under `--ssh`. Random digits follow.
pub const SSH: &str = "homenode-ssh-";

/// Keeps a job's daemon running until it is dropped.
#[derive(Debug)]
pub struct Held {
    /// Abstract name of its socket.
    pub name: String,
    /// A line for each node that cannot be used.
    pub warnings: Vec<String>,
    _connection: UnixStream,
}

/// Waits until the nodes of that daemon are there, and keeps their cluster running. `None`: no daemon runs, or it is ending.
///
/// # Errors
/// The nodes do not come, with the reason; or as for [`connect`].
pub fn hold(name: &str) -> anyhow::Result<Option<Held>> {
    let Some(client) = connect(name)? else {
        return Ok(None);
    };
    match client.ask_and_listen(&Request::Hold) {
        Ok((reply, reader)) => Ok(Some(Held {
            name: name.to_owned(),
            warnings: if let Reply::Held(warnings) = reply {
                warnings
            } else {
                Vec::new()
            },
            _connection: reader.into_inner(),
        })),
        // The daemon's own words; any other error means that it has ended.
        Err(error) if error.is::<String>() => Err(error),
        Err(_) => Ok(None),
    }
}
