//! The daemon on a host of a job with `--ssh`. It starts runtimes for home, and ends with the job, or when home stays away.
//!
//! After a lost connection home starts another `mosd` here, which hands its standard streams to this one.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixListener, UnixStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::load::MEASURE_EVERY;
use cluster::load_gossip::Aged;
use nix::sys::signal::Signal;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use protocol::contact::SHORT_WAIT;
use protocol::messages::supervisor_setup;
use sys::thread::lock;
use tokio::sync::{Notify, mpsc};

use super::kept_programs::{KeptPrograms, remove_unused_beside};
use super::tunnel::{DOUBT_AFTER, Heard, Pipes, Tunnel};
use super::{Message, listen_on_loopback};
use crate::balancing::own_load::OwnLoad;
use crate::config::Config;
use crate::membership::identity::PublicKey;
use crate::membership::members::Member;
use crate::network::gossip::MEASURED_EACH;
use crate::network::peers;
use crate::state::State;
use crate::{Daemon, Purpose, api, block_on};

/// Longest wait for the streams of a later connection.
const HANDED_WITHIN: Duration = Duration::from_secs(2);
/// See [`Loss::Brief`].
const BACK_WITHIN: Duration = Duration::from_secs(6);
/// Longest wait for runtimes to end by themselves after their job.
const RUNTIMES_END_WITHIN: Duration = Duration::from_secs(1);
/// Longest wait for containers to save their changes, where the end of this daemon is the end of an allocation.
const SAVED_WITHIN: Duration = Duration::from_mins(1);

/// What follows the loss of the connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// Home makes another.
    Awaited,
    /// Home runs in a sandbox, whose end kills it without a [farewell](super::farewell). If it has been heard until
    /// then, and makes no other connection at once, it is gone.
    Brief,
    /// The job is over: another login would not lead into the same allocation.
    Final,
}

/// The way to home.
pub(crate) struct Home {
    tunnel: Arc<Tunnel>,
    entrance: SocketAddr,
    /// Seconds for which the daemon and its guests wait for a home that is silent: it may be a laptop that sleeps.
    keep_s: Arc<AtomicU64>,
    pub(crate) programs: KeptPrograms,
}

impl Home {
    /// Raises that time to what home waits, and returns it.
    pub(crate) fn keep_at_least(&self, seconds: u64) -> u64 {
        self.keep_s.fetch_max(seconds, SeqCst).max(seconds)
    }

    pub(crate) fn tunnel(&self) -> supervisor_setup::Tunnel {
        supervisor_setup::Tunnel {
            entrance: self.entrance,
            round_trip: self.tunnel.round_trip(),
        }
    }
}

/// Address of the socket on which the daemon with this `home` takes further connections. One machine may be several of a job's
/// hosts, which their `number` tells apart.
fn address(home: PublicKey, number: &str) -> io::Result<net::SocketAddr> {
    net::SocketAddr::from_abstract_name(format!("homenode-host-{}-{number}", home.node_id()))
}

/// Tells home a `word`, as `start.sh` does.
fn say(home: PublicKey, word: &str) -> io::Result<()> {
    let mut output = io::stdout().lock();
    writeln!(output, "\n{home} {word}").and_then(|()| output.flush())
}

/// Runs the daemon for the home with this key, of which it is host `number`.
pub(super) fn run(home: PublicKey, number: &str, loss: Loss) -> anyhow::Result<()> {
    api::hold_signals()?;
    let bundle = std::env::current_dir().context("find the working directory")?;
    // The limits for guests that the user has configured here apply.
    let own = Config::load(None)?;
    let state = bundle
        .ancestors()
        .nth(2)
        .context("this is no directory of a cache")?
        .to_owned();
    let config = Config {
        speed: own.speed,
        memory: own.memory,
        guests: own.guests,
        state,
        socket: Default::default(),
        ..Config::default()
    };
    let (key, mut members) = State::founder(&config, "ssh-host", None)?;
    members.merge_trusted([Member::new("ssh-home", home, None)]);
    let (entrance, exit) = (listen_on_loopback()?, listen_on_loopback()?);
    let later =
        UnixListener::bind_addr(&address(home, number)?).context("listen for later connections")?;
    let tunnel = Tunnel::new(exit.local_addr()?);
    let keep_s = Arc::new(AtomicU64::new(
        SHORT_WAIT
            .as_secs()
            .max(60 * u64::from(config.guests.keep_minutes)),
    ));
    let purpose = Purpose::SshHost(Home {
        tunnel: Arc::clone(&tunnel),
        entrance: entrance.local_addr()?,
        keep_s: Arc::clone(&keep_s),
        programs: KeptPrograms::open(&bundle).context("open the programs")?,
    });
    let daemon = Daemon::new(config, State::of_job(), (key, members), None, purpose)?;
    let client = std::env::var("SSH_CONNECTION").unwrap_or_default();
    let seen = client
        .split(' ')
        .next()
        .and_then(|address| address.parse().ok());
    tunnel.tell(Message::Hello {
        key: daemon.me,
        home: seen,
        unable: daemon.unable.clone(),
    });
    let has_ended = Arc::new(AtomicBool::new(false));
    report_load(&daemon, Arc::clone(&tunnel), Arc::clone(&has_ended))?;
    daemon.spawn("peers", move |daemon| peers::listen(daemon, &exit))?;
    let end = Arc::new(Notify::new());
    let ends = Arc::clone(&end);
    daemon.spawn("signals", move |daemon| {
        api::await_signal(daemon, &std::sync::mpsc::channel().0);
        ends.notify_one();
    })?;
    say(home, "ready")?;
    let streams = [
        io::stdin().as_fd().try_clone_to_owned()?,
        io::stdout().as_fd().try_clone_to_owned()?,
    ];
    sys::process::discard(0..3)?;
    let (arrive, arrived) = mpsc::channel(1);
    daemon.spawn("resume", move |_| {
        for connection in later
            .incoming()
            .filter_map(|stream| take_over(stream.ok()?).ok())
        {
            // Fails if the daemon is ending.
            let _ = arrive.blocking_send(connection);
        }
    })?;
    // Its end would be that of the allocation, and home would take the silence for an outage.
    let stays = || loss == Loss::Final && lock(&daemon.runtimes).iter().any(|it| it.is_detached);
    let is_over = block_on(async {
        tunnel.open(entrance, 1)?;
        let stays_away = async {
            while tunnel.silent_for().as_secs() < keep_s.load(SeqCst) {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            is_over = keep(&tunnel, (streams, arrived), loss, stays) => is_over,
            () = stays_away => Ok(false),
            () = end.notified() => Ok(false),
        }
    });
    // Otherwise a runtime ends with its lanes. Direct ones may outlast the tunnel.
    if matches!(is_over, Ok(true)) || loss == Loss::Final {
        end_runtimes(&daemon);
    }
    has_ended.store(true, SeqCst);
    while stays() {
        std::thread::sleep(Duration::from_millis(200));
    }
    let since = Instant::now();
    while loss == Loss::Final
        && !lock(&daemon.runtimes).is_empty()
        && since.elapsed() < SAVED_WITHIN
    {
        std::thread::sleep(Duration::from_millis(10));
    }
    remove_unused_beside(&bundle);
    is_over.map(drop)
}

/// Ends this daemon in an orderly way before a limit of CPU time kills it, and the tunnel of its guests with it.
fn mind_cpu_limit() {
    let limit = sys::limits::get(std::process::id().cast_signed(), sys::limits::RLIMIT_CPU);
    let used = nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID
        .now()
        .map(Duration::from);
    if let (Ok(limit), Ok(used)) = (limit, used)
        && used >= Duration::from_secs(limit.hard) / 4 * 3
    {
        // A process may always signal itself.
        let _ = nix::sys::signal::kill(nix::unistd::getpid(), Signal::SIGTERM);
    }
}

/// Sends this node's load now, and once a second until the tunnel `has_ended`.
fn report_load(
    daemon: &Arc<Daemon>,
    tunnel: Arc<Tunnel>,
    has_ended: Arc<AtomicBool>,
) -> anyhow::Result<()> {
    let mut own = OwnLoad::new(daemon);
    let report = move |load| {
        let datagrams = cluster::wire::loads(&[Aged {
            load,
            age: Duration::ZERO,
        }]);
        datagrams
            .into_iter()
            .flatten()
            .for_each(|datagram| tunnel.tell(Message::Load(datagram)));
    };
    report(own.measure());
    daemon.spawn("load", move |_| {
        for count in (1..=MEASURED_EACH)
            .cycle()
            .take_while(|_| !has_ended.load(SeqCst))
        {
            std::thread::sleep(MEASURE_EVERY);
            let load = own.measure();
            if count == MEASURED_EACH {
                report(load);
                mind_cpu_limit();
            }
        }
    })
}

/// Standard input and output of a connection.
type Streams = [OwnedFd; 2];
/// A later connection, and the socket for whose end its process waits.
type Handed = (Streams, UnixStream);

/// Carries the tunnel over one connection after another. Returns whether home has said that the job is over.
/// A daemon that `stays` for a detached job leaves it to home to close the connection then.
async fn keep(
    tunnel: &Arc<Tunnel>,
    (mut streams, mut arrived): (Streams, mpsc::Receiver<Handed>),
    loss: Loss,
    stays: impl Fn() -> bool,
) -> anyhow::Result<bool> {
    let (bye, mut has_begun, mut _waiting) = (Notify::new(), false, None);
    loop {
        let [input, output] = streams;
        let mut pipes = Pipes::new(input, output)?;
        let carry = async {
            let hear = |heard| match heard {
                Heard::Message(Message::Bye) if !stays() => bye.notify_one(),
                _ => has_begun = true,
            };
            tunnel.carry(&mut pipes, hear).await?;
            // A job that is over before its login has no tunnel to say so.
            match loss {
                _ if !has_begun => {}
                Loss::Final => {}
                Loss::Brief if tunnel.silent_for() < DOUBT_AFTER => {
                    tokio::time::sleep(BACK_WITHIN).await
                }
                Loss::Brief | Loss::Awaited => std::future::pending().await,
            }
            Ok(true)
        };
        let (next, waiting) = tokio::select! {
            ended = carry => return ended,
            () = bye.notified() => return Ok(true),
            next = arrived.recv() => next.context("no further connections are taken")?,
        };
        (streams, _waiting) = (next, Some(waiting));
    }
}

fn is_own(stream: &UnixStream) -> bool {
    getsockopt(stream, PeerCredentials).is_ok_and(|peer| peer.uid() == sys::process::ids().uid)
}

fn take_over(stream: UnixStream) -> anyhow::Result<Handed> {
    ensure!(is_own(&stream), "it is another user's");
    stream.set_read_timeout(Some(HANDED_WITHIN))?;
    let (_, streams) = sys::fdpass::receive(stream.as_fd(), &mut [0])?;
    Ok((streams.try_into().ok().context("no descriptors")?, stream))
}

/// Hands this connection to the daemon that runs for `home`. Stays as long as that uses it: sshd would close it.
pub(super) fn resume(home: PublicKey, number: &str) -> anyhow::Result<()> {
    let Some(mut daemon) = UnixStream::connect_addr(&address(home, number)?)
        .ok()
        .filter(is_own)
    else {
        return Ok(say(home, "gone")?);
    };
    say(home, "ready")?;
    sys::fdpass::send(
        daemon.as_fd(),
        &[0],
        &[io::stdin().as_fd(), io::stdout().as_fd()],
    )?;
    sys::process::discard(0..3)?;
    Ok(daemon.read(&mut [0]).map(drop)?)
}

fn end_runtimes(daemon: &Daemon) {
    let since = Instant::now();
    while !lock(&daemon.runtimes).is_empty() {
        if since.elapsed() > RUNTIMES_END_WITHIN {
            for runtime in node::supervisor_process::of_node(&daemon.me.to_string()) {
                let is_container = lock(&daemon.runtimes)
                    .iter()
                    .any(|running| running.pid == runtime.pid && running.is_container);
                let signal = match is_container {
                    true => node::supervisor_process::HOME_IS_GONE,
                    false => Signal::SIGKILL as i32,
                };
                // ESRCH: it has ended.
                let _ = sys::pidfd::send_signal(runtime.pidfd.as_fd(), signal);
            }
            return;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}
