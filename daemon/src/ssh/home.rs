//! The daemon at home of jobs with ssh hosts. It has a thread for each host.

mod last_login;
mod lingering;
mod link;
mod login;
mod waiting;

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::link::Link;
use cluster::load::MEASURE_EVERY;
use node::api::job_daemon::{Awaited, SshJob};
use sys::thread::lock;
use tokio::sync::Notify;

use super::bundle::Bundle;
use super::command::has_askpass;
use super::connect::Messages;
use super::listen_on_loopback;
use super::prompts::terminal;
use super::tunnel::Tunnel;
use crate::balancing::own_load::OwnLoad;
use crate::balancing::program_profiles;
use crate::config::Config;
use crate::network::peers;
use crate::ssh::home::last_login::{LastLogin, LastLogins};
use crate::state::State;
use crate::{Daemon, Purpose, api};
pub(crate) use waiting::needed;

const HOSTS_MAX: usize = 256;
/// Most hosts that are connected at once. The sshd of a jump host drops connections while ten are logging in.
const LOGINS_MAX: usize = 8;
/// Interval at which waits are checked.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Longest wait for a host to end.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time after the job in which a silent host is tried, to tell it of the end.
const FAREWELL_WITHIN: Duration = protocol::contact::TIMEOUT;
/// Time between two logins to a host that is down. Firewalls shut out who connects six times in 30 s, as `ufw limit` does.
const LOGIN_EVERY: Duration = Duration::from_secs(7);

/// The hosts that the user has named.
pub(crate) struct Hosts {
    all: Vec<Host>,
    awaited: Awaited,
    /// The command behind which their daemons start. Each login takes an allocation, so none is made twice.
    via: Option<String>,
    /// See [`SshJob::needs_guests`].
    needs_guests: bool,
    /// What that command says.
    messages: OnceLock<Messages>,
    /// Whether the job was started in the foreground of a terminal.
    has_terminal: bool,
    audience: node::progress::Audience,
    /// See [`super::farewell::is_in_sandbox`].
    is_in_sandbox: bool,
    last_logins: LastLogins,
    began: Instant,
    /// When the job has said that it needs the deferred hosts.
    demanded: OnceLock<Instant>,
    /// For how long the logins wait for the next job; `None`: they serve no other.
    linger: Mutex<Option<Duration>>,
    /// Whether the first job has got its hosts, and the daemon has left its terminal.
    is_detached: AtomicBool,
    is_over: AtomicBool,
    /// Notified when the status of one changes.
    changed: (Mutex<()>, Condvar),
    /// Where their tunnels lead.
    exit: SocketAddr,
    bundle: OnceLock<Result<Bundle, String>>,
}

struct Host {
    name: String,
    /// Its place in the user's list.
    index: usize,
    last: Option<LastLogin>,
    /// The job starts only when it is up or has failed.
    is_awaited: bool,
    /// The user has been told of its failure, or it has been up.
    needs_no_warning: AtomicBool,
    /// Bytes of the programs that it has received.
    uploaded: Mutex<Option<usize>>,
    /// What ssh says while a login waits for the user's approval.
    approval: Mutex<Option<String>>,
    status: Mutex<Status>,
    /// Whether its login looks as if it will succeed, although the last one has failed.
    is_promising: AtomicBool,
    /// Whether it is down, and this daemon does not try it again.
    is_given_up: AtomicBool,
    /// The tunnel of its present link.
    tunnel: Mutex<Option<Arc<Tunnel>>>,
    end: Notify,
}

#[derive(Clone, Default)]
enum Status {
    /// Its login begins when the job needs a host.
    Deferred,
    #[default]
    Connecting,
    /// The same, after it has lost its turn.
    Slow,
    Up(Reach),
    /// For this reason.
    Down(String),
}

/// How a job and a host reach each other.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reach {
    pub(crate) round_trip: Duration,
    /// Home's address, if the host's sshd sees that: then lanes may get by without the tunnel.
    pub(crate) direct: Option<IpAddr>,
}

/// Runs until nobody holds the daemon any more. Closes its standard error once it can be connected to.
pub(super) fn run(job: &SshJob) -> anyhow::Result<()> {
    api::hold_signals()?;
    let kept =
        node::cache::of_user().and_then(|cache| node::cache::private_directory(cache.join("ssh")));
    let last_logins = LastLogins(kept.clone());
    let mut all: Vec<Host> = Vec::new();
    for name in &job.hosts {
        if all.iter().all(|host| host.name != *name) {
            all.push(Host {
                name: name.clone(),
                index: all.len(),
                last: last_logins.get(name),
                is_awaited: true,
                needs_no_warning: false.into(),
                uploaded: Mutex::default(),
                approval: Mutex::default(),
                status: Mutex::default(),
                is_promising: true.into(),
                is_given_up: false.into(),
                tunnel: Mutex::default(),
                end: Notify::new(),
            });
        }
    }
    ensure!(
        all.len() <= HOSTS_MAX,
        "--ssh takes at most {HOSTS_MAX} hosts: make a cluster of more"
    );
    let own = Config::load(None)?;
    let config = Config {
        name: own.name,
        speed: own.speed,
        memory: own.memory,
        processor: own.processor,
        survive: own.survive,
        host_timeout: own.host_timeout,
        confine: own.confine,
        balance: own.balance,
        ..Config::default()
    };
    let name = config
        .own_name()
        .ok()
        .filter(|own| !job.hosts.contains(own));
    let founder = State::founder(&config, name.as_deref().unwrap_or("this-machine"), None)?;
    // Only what programs need is kept.
    let state = kept.map_or_else(State::of_job, |directory| State::at(&directory));
    let (local, exit) = (
        api::Listener::abstract_name(&job.socket).context("listen for tools")?,
        listen_on_loopback()?,
    );
    let awaited = waiting::needed(job.awaited, &config);
    let has_terminal = terminal().is_some();
    for host in &mut all {
        host.is_awaited = waiting::is_awaited(
            awaited,
            host.index,
            host.last.as_ref(),
            has_terminal || has_askpass(),
        );
        host.status = host.first_status(awaited).into();
    }
    all.sort_by_key(|host| {
        let has_failed = host.last_failure().is_some();
        (!host.is_awaited, host.is_deferred(), has_failed)
    });
    let hosts = Hosts {
        all,
        awaited,
        via: job.via.clone(),
        needs_guests: job.needs_guests,
        messages: OnceLock::new(),
        has_terminal,
        audience: job.audience,
        is_in_sandbox: super::farewell::is_in_sandbox(),
        last_logins,
        began: Instant::now(),
        demanded: OnceLock::new(),
        linger: job.linger.into(),
        is_detached: false.into(),
        is_over: false.into(),
        changed: Default::default(),
        exit: exit.local_addr()?,
        bundle: OnceLock::new(),
    };
    let daemon = Daemon::new(config, state, founder, None, Purpose::SshHome(hosts))?;
    if job.linger.is_some() {
        node::linger::leave_removable_directory();
    }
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
        let hosts = hosts_of(daemon);
        daemon.holders.await_none(|idle| hosts.lingers(idle));
        hosts.await_returns();
        program_profiles::keep(daemon);
        if !hosts.end(END_TIMEOUT) {
            // The directory of the job must not stay busy. If it cannot be left, it does.
            let _ = std::env::set_current_dir("/");
            hosts.end(FAREWELL_WITHIN);
        }
        // Fails if the daemon is ending already.
        let _ = ends.send(());
    })?;
    let served = local.serve(&daemon, end, &ended);
    program_profiles::keep(&daemon);
    hosts_of(&daemon).end(END_TIMEOUT);
    served
}

fn hosts_of(daemon: &Daemon) -> &Hosts {
    match &daemon.purpose {
        Purpose::SshHome(hosts) => hosts,
        _ => unreachable!("only `run` starts the threads of this file"),
    }
}

impl Hosts {
    pub(crate) fn reach(&self, name: &str) -> Reach {
        let host = self.all.iter().find(|host| host.name == name);
        match host.map(|host| lock(&host.status).clone()) {
            Some(Status::Up(reach)) => reach,
            _ => Reach::default(),
        }
    }

    /// Keeps the result of a probe for later jobs.
    pub(crate) fn keep_link(&self, name: &str, link: Link) {
        self.last_logins.set_link(name, link, crate::unix_seconds());
    }

    /// Returns the time since something has come from a host that is connected.
    pub(crate) fn unheard_for(&self, name: &str) -> Duration {
        let host = self.all.iter().find(|host| host.name == name);
        host.and_then(|host| Some(lock(&host.tunnel).as_ref()?.silent_for()))
            .unwrap_or_default()
    }

    /// Returns what ssh says while a login to a host waits for the user's approval.
    pub(crate) fn approval(&self, name: &str) -> Option<String> {
        let host = self.all.iter().find(|host| host.name == name)?;
        lock(&host.approval).clone()
    }

    /// Tells the hosts that the job is over. Returns whether all know it `within` this time.
    fn end(&self, within: Duration) -> bool {
        self.is_over.store(true, SeqCst);
        self.all.iter().for_each(|host| host.end.notify_one());
        self.wait(within, || {
            self.all.iter().all(|host| lock(&host.tunnel).is_none())
        })
    }

    /// Ends each ssh now if the job's directory, in which they run, is on a disk that the user may unmount. Otherwise the job need not wait
    /// for their last round trips.
    pub(crate) fn leave_directory(&self) {
        let device = |path: &std::ffi::OsStr| std::fs::metadata(path).map(|meta| meta.dev()).ok();
        let lasting = ["/".into(), std::env::var_os("HOME").unwrap_or_default()];
        if lasting
            .iter()
            .all(|path| device(path) != device(".".as_ref()))
        {
            self.end(END_TIMEOUT / 2);
            // If it cannot be left, it stays busy.
            let _ = std::env::set_current_dir("/");
        }
    }

    /// Keeps a link to `host` until the job is over, with a new login whenever the host has been down.
    fn serve(&self, daemon: &Daemon, host: &Host) {
        loop {
            let tunnel = Tunnel::new(self.exit);
            *lock(&host.tunnel) = Some(Arc::clone(&tunnel));
            let (served, is_down) = link::serve(daemon, self, host, tunnel);
            *lock(&host.tunnel) = None;
            self.set(
                host,
                Status::Down(
                    served.map_or_else(|why| format!("{why:#}"), |()| "the job is over".to_owned()),
                ),
            );
            let is_over = || self.is_over.load(SeqCst);
            if !is_down || self.via.is_some() || self.wait(LOGIN_EVERY, is_over) {
                return host.is_given_up.store(true, SeqCst);
            }
            // A daemon that lingers leaves the host alone.
            while !daemon.holders.are_there() {
                if self.wait(LOOK_EVERY, is_over) {
                    return;
                }
            }
        }
    }

    /// Lets the deferred logins begin.
    pub(crate) fn log_in(&self) {
        self.demanded.get_or_init(Instant::now);
    }

    fn statuses(&self) -> impl Iterator<Item = Status> {
        self.all.iter().map(|host| lock(&host.status).clone())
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
        for (index, host) in self.all.iter().enumerate() {
            if matches!(*lock(&host.status), Status::Down(_)) {
                host.is_given_up.store(true, SeqCst);
                continue;
            }
            if host.is_deferred() {
                self.demanded.wait();
                self.set(host, Status::Connecting);
            }
            // Passwords are asked for in the order of the hosts.
            let at_once = if self.has_terminal && host.is_awaited {
                1
            } else {
                LOGINS_MAX
            };
            let started = daemon.spawn("ssh", move |daemon| {
                let hosts = hosts_of(daemon);
                hosts.serve(daemon, &hosts.all[index]);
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
            while !self.wait(LOOK_EVERY, has_room) {}
        }
    }
}
