//! Which logins a job waits for, and what it is told of the others.

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node::api::daemon::{Logins, Reply};
use node::api::job_daemon::Awaited;
use node::api::json_line;
use node::progress::{self, Audience, Pace};
use sys::thread::lock;

use super::last_login::LastLogin;
use super::{Host, Hosts, LOOK_EVERY, Status};
use crate::config::Config;
use crate::ssh::connect::Messages;
use crate::ssh::prompts::terminal;

/// Time that a host which has failed gets to show that it is back, even if the job is over sooner.
const RETURN_WITHIN: Duration = Duration::from_secs(5);

/// Returns the hosts that a job waits for if it has `asked` for these.
pub(crate) fn needed(asked: Awaited, config: &Config) -> Awaited {
    match asked {
        // The features of all processors have to be known first.
        Awaited::Unknown if config.processor.is_some() => Awaited::Reachable,
        asked => asked,
    }
}

/// Whether a job waits for the host with this `index` and `last` login.
pub(super) fn is_awaited(
    awaited: Awaited,
    index: usize,
    last: Option<&LastLogin>,
    can_prompt: bool,
) -> bool {
    match (awaited, last) {
        (Awaited::First, _) => index == 0,
        (Awaited::Named | Awaited::All, _) | (_, None) => true,
        (_, Some(last)) => {
            last.needs_user && can_prompt || awaited == Awaited::Reachable && last.cores.is_ok()
        }
    }
}

impl Host {
    /// Returns how the host begins in a job that waits for the `awaited` ones.
    pub(super) fn first_status(&self, awaited: Awaited) -> Status {
        match (&self.last, self.last_failure()) {
            _ if self.is_awaited => Status::Connecting,
            (Some(last), Some(_)) if last.is_pausing(crate::unix_seconds()) => {
                Status::Down("it has refused the last logins, and is left alone for some minutes: `mosctl doctor` tries it now".to_owned())
            }
            // One that was down is tried at once, so that the next job knows whether it is back.
            (Some(last), Some(_)) if last.refusals.is_empty() => Status::Connecting,
            _ if awaited == Awaited::Unknown => Status::Deferred,
            _ => Status::Connecting,
        }
    }

    /// The cores that it has offered when it was last up. One that has never been up counts as one core, so that jobs try it.
    fn usual_cores(&self) -> u32 {
        let offered = |last: &LastLogin| {
            last.cores
                .clone()
                .ok()
                .or(last.usual.map(|usual| usual.cores))
        };
        self.last
            .as_ref()
            .map_or(0, |last| offered(last).unwrap_or(1))
    }

    pub(super) fn last_failure(&self) -> Option<&String> {
        self.last.as_ref()?.cores.as_ref().err()
    }

    pub(super) fn is_deferred(&self) -> bool {
        matches!(*lock(&self.status), Status::Deferred)
    }

    pub(super) fn is_logging_in(&self) -> bool {
        matches!(*lock(&self.status), Status::Connecting | Status::Slow)
    }

    fn failure(&self) -> Option<String> {
        let name = &self.name;
        match &*lock(&self.status) {
            Status::Down(why) => Some(format!("cannot use {name}: {why}")),
            Status::Up(_) => None,
            _ => self
                .last_failure()
                .map(|_| format!("{name} failed last time: see `mosctl doctor`")),
        }
    }
}

fn tell(client: &UnixStream, line: String) -> anyhow::Result<()> {
    Ok(json_line::write(
        client,
        &Ok::<_, String>(Reply::Notice(line)),
    )?)
}

impl Hosts {
    /// Waits until each awaited host is up or has failed, or `client` has ended. Returns a line for each that has failed.
    pub(crate) fn await_nodes(&self, client: &UnixStream) -> anyhow::Result<Vec<String>> {
        let awaited = || self.all.iter().filter(|host| host.is_awaited);
        let (mut since, mut pace) = (Instant::now(), Pace::new(self.audience));
        while !self.wait(LOOK_EVERY, || !awaited().any(Host::is_logging_in)) {
            let has_ended = poll(
                &mut [PollFd::new(client.as_fd(), PollFlags::POLLIN)],
                PollTimeout::ZERO,
            ) != Ok(0);
            ensure!(!has_ended, "mosexec has ended");
            self.pass_notices_on(client)?;
            let is_prompting = terminal().is_some_and(|own| !progress::takes_lines(&own));
            match self.progress(awaited()).filter(|_| !is_prompting) {
                // Time at a prompt does not count.
                None => since = Instant::now(),
                Some(_) if !pace.advance(since.elapsed()) => {}
                Some(line) if self.audience == Audience::Log => {
                    tell(client, format!("mosexec: {line}"))?
                }
                Some(line) => terminal().iter().for_each(|own| progress::show(own, &line)),
            }
        }
        self.pass_notices_on(client)?;
        let failures = Vec::from_iter(awaited().filter_map(Host::failure));
        let needs_one = matches!(self.awaited, Awaited::Named | Awaited::First);
        ensure!(
            !needs_one || failures.len() < awaited().count(),
            "{}",
            failures.join("\nmosexec: ")
        );
        // The terminal's signals are the job's from now on. Only mosexec, which comes first, shows the warnings.
        if nix::unistd::setsid().is_err() {
            return Ok(Vec::new());
        }
        self.is_detached.store(true, Relaxed);
        Ok(self.warnings())
    }

    /// Returns what the command of `--via` has said since the job began, and why it has ended.
    pub(crate) fn last_words(&self) -> Vec<String> {
        let with_end = |messages: &Messages| [messages.take(), self.warnings()].concat();
        self.messages.get().map(with_end).unwrap_or_default()
    }

    fn pass_notices_on(&self, client: &UnixStream) -> anyhow::Result<()> {
        let lines = self.messages.get().map(Messages::take).unwrap_or_default();
        lines.into_iter().try_for_each(|line| tell(client, line))
    }

    /// Returns a line for each host that has failed, for a job that starts.
    pub(super) fn warnings(&self) -> Vec<String> {
        let told = |host: &Host| {
            host.failure()
                .inspect(|_| host.needs_no_warning.store(true, Relaxed))
        };
        self.all.iter().filter_map(told).collect()
    }

    /// Waits a little for the hosts that have failed the last time. Otherwise short jobs would never count them again.
    pub(super) fn await_returns(&self) {
        let is_tried =
            |host: &Host| !host.is_awaited && host.last_failure().is_some() && host.is_logging_in();
        self.wait(RETURN_WITHIN.saturating_sub(self.began.elapsed()), || {
            !self.all.iter().any(is_tried)
        });
    }

    pub(crate) fn logins(&self) -> Logins {
        // In the order of the states, so that a host which passes from one to the next is not missed.
        let is_expected = |host: &&Host| {
            host.is_deferred()
                || host.is_logging_in()
                    && (host.last_failure().is_none() || host.is_promising.load(Relaxed))
        };
        let expected = self.all.iter().filter(is_expected);
        Logins {
            expected: expected
                .clone()
                .map(|host| (host.name.clone(), host.usual_cores()))
                .collect(),
            are_deferred: self.demanded.get().is_none() && self.all.iter().any(Host::is_deferred),
            progress: self.progress(expected),
            failures: self
                .all
                .iter()
                .filter(|host| !host.needs_no_warning.load(Relaxed))
                .filter_map(Host::failure)
                .collect(),
        }
    }

    /// Describes the logins to these `hosts`; `None`: all are over.
    fn progress<'a>(&self, hosts: impl Iterator<Item = &'a Host>) -> Option<String> {
        let mut open = hosts.filter(|host| host.is_logging_in());
        let began = self.demanded.get().unwrap_or(&self.began);
        let (first, seconds) = (open.next()?, began.elapsed().as_secs());
        let names = match open.count() {
            0 => first.name.clone(),
            more => format!("{} and {more} more", first.name),
        };
        Some(match (*lock(&first.uploaded), self.bundle.get()) {
            (Some(bytes), Some(Ok(bundle))) => {
                let all: usize = bundle.files.iter().map(|(_, content)| content.len()).sum();
                format!(
                    "copying Homenode to {names}: {} % in {seconds} s",
                    100 * bytes / all
                )
            }
            _ => format!("logging in to {names}: {seconds} s"),
        })
    }
}
