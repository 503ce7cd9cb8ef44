//! The daemon of the cluster that a Slurm job makes for itself (`mosexec --slurm`). Its socket has an abstract
//! name with user and job, so that it leaves nothing behind, and all programs of the job find it.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;

use anyhow::{Context, bail};
use nix::sys::socket::{UnixAddr, getsockopt, sockopt::PeerCredentials};
use nix::unistd::geteuid;

use super::daemon::{Client, Request, connect_to};

/// The Slurm job that this process belongs to.
#[derive(Debug)]
pub struct Job {
    /// Number of the job.
    pub id: String,
    /// Abstract name of its daemon's socket.
    pub socket: String,
}

/// The job that the environment names.
#[must_use]
pub fn job() -> Option<Job> {
    let id = std::env::var("SLURM_JOB_ID").ok()?;
    let is_number = (1..=20).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_digit());
    let socket = format!("homenode-slurm-{}-{id}", geteuid());
    is_number.then_some(Job { id, socket })
}

/// Connects to the job's daemon. `None`: none runs, or this is no job.
///
/// # Errors
/// Another user has the socket, or the daemon does not answer.
pub(super) fn connect() -> anyhow::Result<Option<Client>> {
    let Some(job) = job() else {
        return Ok(None);
    };
    let name = UnixAddr::new_abstract(job.socket.as_bytes())?;
    let stream = match connect_to(&name) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Ok(None),
        connected => {
            connected.with_context(|| format!("ask the daemon of Slurm job {}", job.id))?
        }
    };
    let owner = getsockopt(&stream, PeerCredentials)?.uid();
    if owner != geteuid().as_raw() && owner != 0 {
        bail!(
            "user {owner} answers at the socket @{} in our place",
            job.socket
        );
    }
    Ok(Some(Client(stream)))
}

/// Keeps the job's daemon running until it is dropped.
#[derive(Debug)]
pub struct Held {
    _connection: UnixStream,
}

/// Waits until all nodes of the job are there, and keeps their cluster running. `None`: no daemon runs, or it is ending.
///
/// # Errors
/// The nodes do not come, with the reason; or as for `connect`.
pub fn hold() -> anyhow::Result<Option<Held>> {
    let Some(client) = connect()? else {
        return Ok(None);
    };
    match client.ask_and_listen(&Request::Hold) {
        Ok((_, reader)) => Ok(Some(Held {
            _connection: reader.into_inner(),
        })),
        // The daemon's own words; any other error means that it has ended.
        Err(error) if error.is::<String>() => Err(error),
        Err(_) => Ok(None),
    }
}
