//! The logins of a job to its ssh hosts: those of an earlier job, which linger, or new ones. Their [daemon](super::job_daemon) is
//! found by a name that stands for all that it depends on.

use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use nix::sched::sched_getaffinity;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{Pid, geteuid};

use super::daemon::{Client, Request};
use super::job_daemon::{Awaited, Held, SSH, SshJob, connect, hold, hold_by, start};
use crate::{config_file, linger};

/// Names that are tried. One may belong to a daemon that is ending, or to another user.
const NAMES: u64 = 4;

/// What a job logs in to. To be used before there are threads.
pub struct Login<'a> {
    /// The directory of the daemon's program.
    pub programs: &'a Path,
    /// As ssh knows them.
    pub hosts: &'a [String],
    /// Those for which the job waits.
    pub awaited: Awaited,
    /// The command of a host behind which its daemon starts. No other job shares such a login.
    pub via: Option<&'a str>,
    /// See [`SshJob::needs_guests`].
    pub needs_guests: bool,
    /// Who is told of long waits.
    pub audience: crate::progress::Audience,
}

impl Login<'_> {
    /// Makes a cluster of the hosts that ends with the job.
    ///
    /// # Errors
    /// The daemon does not start, or a host fails that has to work.
    pub fn private(&self) -> anyhow::Result<Held> {
        let name = name(RandomState::new().hash_one(std::process::id()));
        self.start(&name, None)?;
        hold_new(&name)
    }

    /// Joins the cluster of an earlier job if the awaited hosts are up there, or else makes one. It will `linger` for the next job.
    ///
    /// # Errors
    /// As [`Login::private`].
    pub fn shared(&self, linger: Duration) -> anyhow::Result<Held> {
        if linger::is_ssh_relative() || self.via.is_some() {
            return self.private();
        }
        let digest = self.digest()?;
        let names = Vec::from_iter((0..NAMES).map(|number| name(digest ^ number)));
        let join = || names.iter().find_map(|name| self.join(name, linger));
        if let Some(held) = join() {
            return Ok(held);
        }
        for name in &names {
            match connect(name) {
                Ok(None) if self.start(name, Some(linger)).is_ok() => return hold_new(name),
                // Another job may just have taken the name.
                _ => {
                    if let Some(held) = self.join(name, linger) {
                        return Ok(held);
                    }
                }
            }
        }
        // An error of the start comes again.
        self.private()
    }

    fn start(&self, name: &str, linger: Option<Duration>) -> anyhow::Result<()> {
        let job = SshJob {
            socket: name.to_owned(),
            hosts: self.hosts.to_vec(),
            awaited: self.awaited,
            needs_guests: self.needs_guests,
            via: self.via.map(str::to_owned),
            audience: self.audience,
            linger,
        };
        let job = serde_json::to_string(&job)?;
        start(self.programs, &["--ssh-job", "home", &job])
    }

    fn join(&self, name: &str, linger: Duration) -> Option<Held> {
        share(name, self.awaited, linger)
    }

    /// The daemon measures home's cores and memory by its own affinity and cgroup, and reconnects through the agent.
    fn digest(&self) -> anyhow::Result<u64> {
        let mut digest = DefaultHasher::new();
        let files = [config_file::usual(), "/proc/self/cgroup".into()];
        (
            self.hosts,
            self.needs_guests,
            linger::surroundings(self.programs)?,
            files.map(|path| std::fs::read(path).ok()),
            sched_getaffinity(Pid::from_raw(0)).ok(),
            std::env::var_os("SSH_AUTH_SOCK"),
        )
            .hash(&mut digest);
        Ok(digest.finish())
    }
}

fn share(name: &str, awaited: Awaited, linger: Duration) -> Option<Held> {
    let daemon = connect(name).ok()??;
    let owner = getsockopt(&daemon.0, PeerCredentials).ok()?.uid();
    let request = (owner == geteuid().as_raw()).then_some(Request::Share { awaited, linger })?;
    hold_by(daemon, name, &request).ok()?
}

/// Has this user's logins to a `host` end with their last jobs.
pub fn dismiss(host: &str) {
    for digits in sys::proc_text::abstract_listeners(SSH).unwrap_or_default() {
        let name = format!("{SSH}{digits}");
        let status = Client::of_job(Some(&name)).and_then(Client::status);
        if status.is_ok_and(|status| status.nodes.iter().any(|node| node.name == host)) {
            share(&name, Awaited::Unknown, Duration::ZERO);
        }
    }
}

fn name(number: u64) -> String {
    format!("{SSH}{number:016x}")
}

fn hold_new(name: &str) -> anyhow::Result<Held> {
    hold(name)?.context("the daemon that runs ssh has ended")
}
