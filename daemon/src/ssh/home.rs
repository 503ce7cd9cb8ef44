//! The daemon at home of a job with `--ssh`. It has a thread for each host.

mod link;
mod unreachable;

use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::load::MEASURE_EVERY;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use sys::thread::lock;
use tokio::sync::Notify;

use super::bundle::Bundle;
use super::connect::terminal;
use super::listen_on_loopback;
use crate::balancing::own_load::OwnLoad;
use crate::balancing::program_profiles;
use crate::config::Config;
use crate::network::peers;
use crate::ssh::home::unreachable::Unreachable;
use crate::state::State;
use crate::{Daemon, Purpose, api};

const HOSTS_MAX: usize = 256;
/// Most hosts that are connected at once. The sshd of a jump host drops connections while ten are logging in.
const LOGINS_MAX: usize = 8;
/// Interval at which waits are checked.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Longest wait of a job for listed hosts that were unreachable the last time. They may join later.
const RETURN_TIMEOUT: Duration = Duration::from_millis(700);
/// Longest wait for a host to end.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// The hosts that the user has named.
pub(crate) struct Hosts {
    all: Vec<Host>,
    /// They are from the user's list, not from the command line: the job can do without them.
    are_optional: bool,
    unreachable: Unreachable,
    began: Instant,
    /// Notified when the status of one changes.
    changed: (Mutex<()>, Condvar),
    /// Where their tunnels lead.
    exit: SocketAddr,
    bundle: OnceLock<Result<Bundle, String>>,
}

struct Host {
    name: String,
    /// It is optional, and was unreachable the last time.
    was_unreachable: bool,
    status: Mutex<Status>,
    end: Notify,
}

#[derive(Clone, Default)]
enum Status {
    #[default]
    Connecting,
    /// The same, after it has lost its turn.
    Slow,
    Up(Route),
    /// For this reason.
    Down(String),
}

/// How a job and a host reach each other.
#[derive(Clone, Copy, Default)]
pub(crate) struct Route {
    pub(crate) round_trip: Duration,
    /// Home's address, if the host's sshd sees that: then lanes may get by without the tunnel.
    pub(crate) direct: Option<IpAddr>,
}

/// Runs until nobody holds the daemon any more. Closes its standard error once it can be connected to at `socket`.
pub(super) fn run(socket: &str, names: &[String], are_optional: bool) -> anyhow::Result<()> {
    api::hold_signals()?;
    let kept =
        node::cache::of_user().and_then(|cache| node::cache::private_directory(cache.join("ssh")));
    let unreachable = Unreachable(kept.clone());
    let mut all: Vec<Host> = Vec::new();
    for name in names {
        if all.iter().all(|host| host.name != *name) {
            all.push(Host {
                name: name.clone(),
                was_unreachable: are_optional && unreachable.has(name),
                status: Mutex::default(),
                end: Notify::new(),
            });
        }
    }
    ensure!(
        all.len() <= HOSTS_MAX,
        "--ssh takes at most {HOSTS_MAX} hosts: make a cluster of more"
    );
    let Config {
        name,
        speed,
        memory,
        processor,
        survive,
        confine,
        balance,
        ..
    } = Config::load(None)?;
    let config = Config {
        name,
        speed,
        memory,
        processor,
        survive,
        confine,
        balance,
        ..Config::default()
    };
    let name = config.own_name().ok().filter(|own| !names.contains(own));
    let founder = State::founder(&config, name.as_deref().unwrap_or("this-machine"), None)?;
    // Only what programs need is kept.
    let state = kept.map_or_else(State::of_job, |directory| State::at(&directory));
    let (local, exit) = (
        api::Listener::abstract_name(socket).context("listen for tools")?,
        listen_on_loopback()?,
    );
    all.sort_by_key(|host| host.was_unreachable);
    let hosts = Hosts {
        all,
        are_optional,
        unreachable,
        began: Instant::now(),
        changed: Default::default(),
        exit: exit.local_addr()?,
        bundle: OnceLock::new(),
    };
    let daemon = Daemon::new(config, state, founder, None, Purpose::SshHome(hosts))?;
    sys::process::discard(2..3).context("close standard error")?;
    daemon.spawn("connect", |daemon| hosts_of(daemon).connect(daemon))?;
    let mut load = OwnLoad::new(&daemon);
    load.measure();
    daemon.spawn("load", move |_| {
        loop {
            std::thread::sleep(MEASURE_EVERY);
            load.measure();
        }
    })?;
    daemon.spawn("lanes", move |daemon| peers::listen(daemon, &exit))?;
    daemon.start_balancing()?;
    let (end, ended) = mpsc::channel();
    let ends = end.clone();
    daemon.spawn("needed", move |daemon| {
        daemon.holders.await_none();
        // Fails if the daemon is ending already.
        let _ = ends.send(());
    })?;
    let served = local.serve(&daemon, end, &ended);
    let hosts = hosts_of(&daemon);
    hosts.all.iter().for_each(|host| host.end.notify_one());
    program_profiles::keep(&daemon);
    hosts.wait(END_TIMEOUT, || {
        hosts
            .statuses()
            .all(|status| matches!(status, Status::Down(_)))
    });
    served
}

fn hosts_of(daemon: &Daemon) -> &Hosts {
    match &daemon.purpose {
        Purpose::SshHome(hosts) => hosts,
        _ => unreachable!("only `run` starts the threads of this file"),
    }
}

impl Hosts {
    pub(crate) fn route(&self, name: &str) -> Route {
        let host = self.all.iter().find(|host| host.name == name);
        match host.map(|host| lock(&host.status).clone()) {
            Some(Status::Up(route)) => route,
            _ => Route::default(),
        }
    }

    /// Waits until each host is up or has failed, or `client` has ended. Returns a line for each that has failed.
    pub(crate) fn await_nodes(&self, client: &UnixStream) -> anyhow::Result<Vec<String>> {
        while !self.wait(LOOK_EVERY, || self.are_settled()) {
            let has_ended = poll(
                &mut [PollFd::new(client.as_fd(), PollFlags::POLLIN)],
                PollTimeout::ZERO,
            ) != Ok(0);
            ensure!(!has_ended, "mosexec has ended");
        }
        let failure = |host: &Host| match &*lock(&host.status) {
            Status::Down(why) => Some(format!("cannot use {}: {why}", host.name)),
            Status::Up(_) => None,
            _ => Some(format!(
                "{} is still unreachable; it is used if it answers later",
                host.name
            )),
        };
        let failures = Vec::from_iter(self.all.iter().filter_map(failure));
        ensure!(
            self.are_optional || failures.len() < self.all.len(),
            "{}",
            failures.join("\nmosexec: ")
        );
        // The terminal's signals are the job's from now on. Fails the second time.
        let _ = nix::unistd::setsid();
        Ok(failures)
    }

    fn statuses(&self) -> impl Iterator<Item = Status> {
        self.all.iter().map(|host| lock(&host.status).clone())
    }

    fn are_settled(&self) -> bool {
        let is_late = self.began.elapsed() > RETURN_TIMEOUT;
        self.all.iter().all(|host| {
            host.was_unreachable && is_late
                || matches!(*lock(&host.status), Status::Up(_) | Status::Down(_))
        })
    }

    /// Waits until something `is_true` of the hosts, but not `longer`. Returns whether it is.
    fn wait(&self, longer: Duration, is_true: impl Fn() -> bool) -> bool {
        let waited = self
            .changed
            .1
            .wait_timeout_while(lock(&self.changed.0), longer, |()| !is_true());
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    fn set(&self, host: &Host, status: Status) {
        let _changing = lock(&self.changed.0);
        *lock(&host.status) = status;
        self.changed.1.notify_all();
    }

    /// Starts the thread of each host.
    fn connect(&self, daemon: &Arc<Daemon>) {
        // On a terminal their prompts would mix.
        let at_once = terminal().map_or(LOGINS_MAX, |_| 1);
        for (index, host) in self.all.iter().enumerate() {
            let started = daemon.spawn("ssh", move |daemon| {
                let hosts = hosts_of(daemon);
                let why = link::serve(daemon, hosts, &hosts.all[index]).err();
                hosts.set(
                    &hosts.all[index],
                    Status::Down(
                        why.map_or_else(|| "the job is over".to_owned(), |why| format!("{why:#}")),
                    ),
                );
            });
            if let Err(error) = started {
                self.set(host, Status::Down(format!("{error:#}")));
            }
            let has_room = || {
                let started = self.statuses().take(index + 1);
                started
                    .filter(|status| matches!(status, Status::Connecting))
                    .count()
                    < at_once
            };
            while !host.was_unreachable && !self.wait(LOOK_EVERY, has_room) {}
        }
    }
}
