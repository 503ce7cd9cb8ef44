//! The deputy: the one process at home for all jobs of a container. It is mosexec's program under another name.
//!
//! A module imports only those that are listed before it: `tests/tests/layers.rs` reads the table and checks that.
//!
//! | layer | module | holds |
//! |---|---|---|
//! | basics | `lock_order` | the order of the locks that nest |
//! | | `guard` | the child that cleans up after the deputy |
//! | | `launch` | the start of the host's runtime, and its lanes |
//! | | `libraries` | what the start of a program reads |
//! | parts | `mirror` | the record of the files that the replica knows |
//! | | `sent` | the contents that the host has got |
//! | | `servers` | the processes at home that jobs connect to |
//! | | `shadows` | the processes that stand for those of the container |
//! | | `twins` | the sockets that stand for those of the container |
//! | | `state` | what threads wait for: link, container, log, jobs, streams |
//! | deputy | `parts` | `Deputy`, which composes the parts |
//! | operations | `answers` | listings and content for the host |
//! | | `history` | the directories that a command has used before |
//! | | `streams` | the order of a stream's bytes and the changes of files |
//! | | `network` | connections and datagrams |
//! | | `fifos` | named pipes |
//! | | `takeover` | the first words of a detached container |
//! | | `running` | a job until its end |
//! | | `linger` | the container's end |
//! | threads | `contact` | whether the host answers |
//! | | `watcher` | home's own changes |
//! | | `signals` | the signals of shadows |
//! | | `tools` | the requests of mosps and its like |
//! | | `log_receiver` | the host's log |
//! | | `messages` | the host's other messages |
//! | | `jobs` | the requests of mosexec |
//! | | `start` | the steps by which a deputy begins and ends |

mod answers;
mod contact;
mod fifos;
mod guard;
mod history;
mod jobs;
mod launch;
mod libraries;
mod linger;
mod lock_order;
mod log_receiver;
mod messages;
pub(crate) mod mirror;
mod network;
mod parts;
mod running;
mod sent;
mod servers;
mod shadows;
mod signals;
mod start;
mod state;
mod streams;
mod takeover;
mod tools;
mod twins;
mod watcher;

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;

use anyhow::Context;
use sys::limits;
use sys::thread::lock;

use crate::shared::detached::Record;
use crate::shared::local;
use crate::shared::setup::{Intent, RECONNECTOR};
use history::History;
use start::Prepared;

/// Runs the deputy. Standard input is its listening socket. Standard output is a socket on which mosexec sends its
/// setup. It closes standard error when the container is ready.
///
/// # Errors
/// Why there is no container, and what to do.
pub fn serve() -> anyhow::Result<()> {
    sys::process::close_from(3);
    let starter = UnixStream::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    let (intent, _) = local::receive::<Intent>(&starter).context("mosexec starts this program")?;
    shed_inheritance();
    match intent.detached.as_ref().map(|job| job.name.clone()) {
        Some(name) => serve_detached(intent, starter, &name),
        None => serve_plain(intent, starter),
    }
}

fn serve_plain(intent: Intent, starter: UnixStream) -> anyhow::Result<()> {
    let history = intent
        .confined
        .is_none()
        .then(|| History::of(&intent.first_job));
    let connected = Prepared::new(intent)?.connect(starter, history.flatten())?;
    connected.run(false).map(drop)
}

/// Serves the container of the detached job with this `name`, which may have had other deputies. After a loss this
/// process waits for the host's return.
fn serve_detached(intent: Intent, starter: UnixStream, name: &str) -> anyhow::Result<()> {
    let record = Arc::new(Record::at(name)?);
    record.lock();
    let mut prepared = Prepared::new(intent)?;
    prepared.mirror.set_durable(true);
    // No history: a mirror has to be new to adopt a replica.
    let mut connected = prepared.connect(starter, None)?;
    lock(&connected.deputy.state).jobs.record = Some(Arc::clone(&record));
    let control = (&mut connected.receiver, connected.runtime.lanes[0].clone());
    let is_taken_over = takeover::take_over(&connected.deputy, &record, control)?;
    if connected.run(is_taken_over)? && record.job().is_ok() {
        let mut reconnector = Command::new("/proc/self/exe");
        return Err(reconnector.arg0(RECONNECTOR).arg(name).exec().into());
    }
    Ok(())
}

/// The first job's mosexec has started this process, but its mask, limits and directory are that job's alone.
fn shed_inheritance() {
    nix::sys::stat::umask(nix::sys::stat::Mode::empty());
    sys::signal_sets::ignore(
        sys::signal_sets::of(libc::SIGPIPE) | sys::signal_sets::of(libc::SIGXFSZ),
    );
    // None of this is needed in order to work.
    let _ = nix::sys::prctl::set_name(c"homenode-whole");
    let _ = std::env::set_current_dir("/");
    for resource in [
        limits::RLIMIT_NOFILE,
        limits::RLIMIT_FSIZE,
        limits::RLIMIT_CPU,
        limits::RLIMIT_AS,
        limits::RLIMIT_DATA,
        limits::RLIMIT_NPROC,
    ] {
        let _ = limits::raise(0, resource, limits::UNLIMITED);
    }
}
