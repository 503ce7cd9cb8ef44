//! The daemon of a job's own cluster lasts as long as a job of mosexec, or a mosexec that is starting one, holds a
//! connection to it.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use node::api::daemon::Reply;
use sys::thread::lock;

use crate::{Daemon, Purpose, api};

/// Longest time until somebody first holds the daemon.
const HELD_WITHIN: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Holders {
    count: Mutex<Count>,
    changed: Condvar,
}

#[derive(Default)]
struct Count {
    now: u32,
    /// Whether there was one.
    were_there: bool,
    /// Set when the daemon ends.
    is_over: bool,
}

/// Keeps the daemon running until it is dropped.
struct Held<'a>(&'a Holders);

impl Drop for Held<'_> {
    fn drop(&mut self) {
        lock(&self.0.count).now -= 1;
        self.0.changed.notify_all();
    }
}

impl Holders {
    fn hold(&self) -> Option<Held<'_>> {
        let mut count = lock(&self.count);
        (!count.is_over).then(|| {
            (count.now, count.were_there) = (count.now + 1, true);
            Held(self)
        })
    }

    /// Waits until nobody holds the daemon any more. From then on nobody can.
    pub(crate) fn await_none(&self) {
        let first = self
            .changed
            .wait_timeout_while(lock(&self.count), HELD_WITHIN, |count| !count.were_there);
        let (count, _) = first.unwrap_or_else(PoisonError::into_inner);
        let last = self.changed.wait_while(count, |count| count.now > 0);
        last.unwrap_or_else(PoisonError::into_inner).is_over = true;
    }
}

/// Answers once the nodes of the job are there, and keeps the daemon running until the client has ended. A daemon that
/// ends gives no answer.
pub(crate) fn serve(daemon: &Daemon, stream: &mut UnixStream) -> anyhow::Result<()> {
    let Some(_held) = daemon.holders.hold() else {
        // The connection ends with the daemon: then another can take its place.
        loop {
            std::thread::park();
        }
    };
    let reply = match &daemon.purpose {
        Purpose::Slurm(job) => job.await_nodes(daemon).map(|()| Reply::Done),
        Purpose::SshHome(hosts) => hosts.await_nodes(stream).map(Reply::Held),
        Purpose::Node | Purpose::SlurmStep | Purpose::SshHost(_) => {
            return api::tell(stream, anyhow::Ok(Reply::Done));
        }
    };
    api::tell(stream, reply)?;
    stream.set_read_timeout(None)?;
    // The client sends nothing more: this is its end.
    let _ = stream.read(&mut [0]);
    Ok(())
}
