//! Logins that wait for the next job. They do only while they would serve it as well as new ones.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::ensure;
use node::api::job_daemon::Awaited;
use sys::thread::lock;

use super::waiting::is_awaited;
use super::{Host, Hosts, LOOK_EVERY, Status};
use crate::ssh::tunnel::DOUBT_AFTER;

impl Host {
    fn is_up(&self) -> bool {
        matches!(*lock(&self.status), Status::Up(_))
    }
}

impl Hosts {
    /// Whether no host is silent, or has failed in a way that only a new daemon tries again.
    fn are_sound(&self) -> bool {
        let is_silent = |host: &Host| host.is_up() && self.unheard_for(&host.name) > DOUBT_AFTER;
        !(self.all.iter()).any(|host| host.is_given_up.load(SeqCst) || is_silent(host))
    }

    /// Whether the daemon stays, although no job has held it for this `idle` time.
    pub(super) fn lingers(&self, idle: Duration) -> bool {
        let is_of_use =
            |host: &Host| host.is_up() || host.is_logging_in() && host.last_failure().is_none();
        lock(&self.linger).is_some_and(|linger| idle < linger)
            && self.is_detached.load(SeqCst)
            && self.are_sound()
            && self.all.iter().any(is_of_use)
    }

    /// Waits until the job that has started the daemon has got its hosts, or `has_left`.
    pub(crate) fn await_first_job(&self, has_left: impl Fn() -> bool) {
        let is_over =
            || lock(&self.linger).is_none() || self.is_detached.load(SeqCst) || has_left();
        while !self.wait(LOOK_EVERY, is_over) {}
    }

    /// Takes in a further job, which waits for the `awaited` hosts, and after which the logins `linger`. Returns its warnings.
    ///
    /// # Errors
    /// The job needs logins of its own. They take the place of these.
    pub(crate) fn share(&self, awaited: Awaited, linger: Duration) -> anyhow::Result<Vec<String>> {
        let mut own = lock(&self.linger);
        ensure!(
            own.is_some() && self.is_detached.load(SeqCst),
            "its logins are not shared"
        );
        let is_missed = |host: &Host| {
            let last = self.last_logins.get(&host.name);
            !host.is_up() && is_awaited(awaited, host.index, last.as_ref(), true)
        };
        let serves = self.are_sound() && !self.all.iter().any(is_missed);
        *own = serves.then_some(linger);
        ensure!(serves, "a host is missing");
        Ok(self.warnings())
    }
}
