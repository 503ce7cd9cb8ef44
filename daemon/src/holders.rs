//! The daemon of a job's own cluster lasts as long as a job of mosexec, or a mosexec that is starting one, holds a
//! connection to it. One with ssh hosts may linger for the next job.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use node::api::daemon::Reply;
use node::api::job_daemon::Awaited;
use sys::thread::lock;

use crate::ssh::home::needed;
use crate::{Daemon, Purpose, api};

/// Longest time until somebody first holds the daemon.
const HELD_WITHIN: Duration = Duration::from_secs(10);
/// Interval at which a daemon that lingers checks whether that is still of use.
const LINGER_CHECK: Duration = Duration::from_millis(500);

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
    /// When the last one has gone.
    released: Option<Instant>,
    /// Set when the daemon ends.
    is_over: bool,
}

/// Keeps the daemon running until it is dropped.
struct Held<'a>(&'a Holders);

impl Drop for Held<'_> {
    fn drop(&mut self) {
        let mut count = lock(&self.0.count);
        (count.now, count.released) = (count.now - 1, Some(Instant::now()));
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

    /// The first holder is the job that has started the daemon.
    fn hold_again(&self) -> Option<Held<'_>> {
        let were_there = lock(&self.count).were_there;
        were_there.then(|| self.hold())?
    }

    pub(crate) fn are_there(&self) -> bool {
        lock(&self.count).now > 0
    }

    /// Waits until nobody holds the daemon any more, nor `lingers` is true of the time since. From then on nobody can hold it.
    pub(crate) fn await_none(&self, lingers: impl Fn(Duration) -> bool) {
        let first = self
            .changed
            .wait_timeout_while(lock(&self.count), HELD_WITHIN, |count| !count.were_there);
        let (mut count, _) = first.unwrap_or_else(PoisonError::into_inner);
        loop {
            let last = self.changed.wait_while(count, |count| count.now > 0);
            count = last.unwrap_or_else(PoisonError::into_inner);
            if !lingers(count.released.map_or(Duration::MAX, |at| at.elapsed())) {
                count.is_over = true;
                return;
            }
            let next = self.changed.wait_timeout(count, LINGER_CHECK);
            (count, _) = next.unwrap_or_else(PoisonError::into_inner);
        }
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
    answer_and_stay(stream, reply)
}

/// Answers [`Request::Share`](node::api::daemon::Request::Share), and keeps the daemon running as [`serve`] does.
pub(crate) fn share(
    daemon: &Daemon,
    stream: &mut UnixStream,
    awaited: Awaited,
    linger: Duration,
) -> anyhow::Result<()> {
    if let Purpose::SshHome(hosts) = &daemon.purpose {
        hosts.await_first_job(|| lock(&daemon.holders.count).released.is_some());
    }
    let (Purpose::SshHome(hosts), Some(_held)) = (&daemon.purpose, daemon.holders.hold_again())
    else {
        return api::tell(stream, Err("it has no logins to share"));
    };
    match hosts.share(needed(awaited, &daemon.config), linger) {
        Ok(warnings) => answer_and_stay(stream, Ok(Reply::Held(warnings))),
        Err(why) => api::tell(stream, Err(why)),
    }
}

fn answer_and_stay(stream: &mut UnixStream, reply: anyhow::Result<Reply>) -> anyhow::Result<()> {
    api::tell(stream, reply)?;
    stream.set_read_timeout(None)?;
    // The client sends nothing more: this is its end.
    let _ = stream.read(&mut [0]);
    Ok(())
}
