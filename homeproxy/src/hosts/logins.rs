//! A job logs in to its usual ssh hosts only when it needs them: each login takes CPU time of home.

use std::sync::OnceLock;
use std::thread::Thread;
use std::time::{Duration, Instant};

use node::api::daemon::{Client, Logins, Request};

/// Time from the demand for which pools wait for hosts that are logging in.
const AWAITED_FOR: Duration = Duration::from_secs(3);
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Whether the job has needed a host. The tracer says so, and the thread that follows the offers tells the node daemon.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    since: OnceLock<Instant>,
    follower: OnceLock<Thread>,
}

impl Demand {
    pub(crate) fn raise(&self) {
        if self.since.set(Instant::now()).is_ok()
            && let Some(follower) = self.follower.get()
        {
            follower.unpark();
        }
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.since.get().is_some()
    }

    /// Returns until when pools wait for logins; `None`: nothing has needed a host yet.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        Some(*self.since.get()? + AWAITED_FOR)
    }

    /// Has the calling thread unparked when the demand is raised.
    pub(crate) fn follow(&self) {
        self.follower.get_or_init(std::thread::current);
    }
}

/// Lets the deferred logins begin. Returns whether the node daemon has taken that in.
pub(crate) fn begin() -> bool {
    Client::connect()
        .and_then(|daemon| daemon.ask(&Request::LogIn))
        .is_ok()
}

/// Waits while the logins are `unfinished`, and begins them if they are deferred.
pub(crate) fn await_while(unfinished: impl Fn(&Logins) -> bool) {
    while let Ok(cores) = Client::connect().and_then(|daemon| daemon.cores(None, false))
        && unfinished(&cores.logins)
        && (!cores.logins.are_deferred || begin())
    {
        std::thread::sleep(CHECK_EVERY);
    }
}
