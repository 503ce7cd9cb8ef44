//! The daemon of a cluster that a job makes for itself, with `mosexec --slurm` or `--ssh`. Its socket has an abstract
//! name, so that it leaves nothing behind. It runs as long as somebody holds it, or it [lingers](super::ssh_login).

use std::ffi::CString;
use std::io::{ErrorKind, PipeWriter, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::socket::{UnixAddr, getsockopt, sockopt::PeerCredentials};
use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};
use sys::process;

use super::daemon::{Client, Reply, Request, connect_to};

const DAEMON: &str = "mosd";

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

/// Beginning of the socket's name under `--ssh`. Digits follow.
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
    hold_by(client, name, &Request::Hold)
}

/// Holds the daemon of this `name` by a `request`.
pub(super) fn hold_by(
    client: Client,
    name: &str,
    request: &Request,
) -> anyhow::Result<Option<Held>> {
    match client.ask_and_listen(request) {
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

/// The ssh hosts that are waited for. The others join later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Awaited {
    /// All, and one of them has to work.
    Named,
    /// All.
    All,
    /// All but those that have failed the last time.
    Reachable,
    /// Those that are new, or ask for a password.
    Unknown,
    /// The first, which has to work.
    First,
}

/// What the daemon at home of a cluster of ssh hosts is started with.
#[derive(Debug, Serialize, Deserialize)]
pub struct SshJob {
    /// Abstract name of its socket.
    pub socket: String,
    /// As ssh knows them.
    pub hosts: Vec<String>,
    /// Those for which [`hold`] waits.
    pub awaited: Awaited,
    /// The command of a host behind which its daemon starts.
    pub via: Option<String>,
    /// Whether a host is refused that cannot run guests. A container with its network needs less.
    pub needs_guests: bool,
    /// Who is told of long waits.
    pub audience: crate::progress::Audience,
    /// For how long its logins wait for the next job; `None`: they serve no other.
    pub linger: Option<Duration>,
}

/// Starts the daemon, which is no child of the command's, and waits until it listens.
///
/// # Errors
/// Its own words.
pub fn start(programs: &Path, words: &[&str]) -> anyhow::Result<()> {
    let program = programs.join(DAEMON);
    ensure!(
        sys::exec::is_permitted(&program),
        "{} is missing or may not be executed: it belongs beside mosexec",
        program.display()
    );
    let words = [program.as_os_str().as_bytes()]
        .into_iter()
        .chain(words.iter().map(|word| word.as_bytes()));
    let command = words.map(CString::new).collect::<Result<Vec<_>, _>>()?;
    let (mut read, write) = std::io::pipe().context("make a pipe")?;
    sys::orphan::fork(|| become_daemon(&command, &write)).context("start the node daemon")?;
    drop(write);
    let mut errors = String::new();
    read.read_to_string(&mut errors)
        .context("read the reply of the node daemon")?;
    ensure!(errors.is_empty(), "{}", errors.trim());
    Ok(())
}

/// Runs in the forked process. Returns only if it fails. The daemon leaves the session by itself: ssh may need the terminal.
fn become_daemon(command: &[CString], errors: &PipeWriter) -> i32 {
    if process::discard(0..2)
        .and_then(|()| process::place(errors.as_fd(), 2))
        .is_ok()
    {
        process::close_from(3);
        let _ = sys::exec::replace(command);
    }
    1
}
