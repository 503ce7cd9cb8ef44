//! Home's connection with one host: made, kept up, and ended. What the host says stands in for gossip.

use std::cell::{Cell, OnceCell};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, anyhow, bail, ensure};
use cluster::load::NodeId;
use cluster::wire::{self, Datagram};
use node::api::job::shown;
use protocol::transport::absence::RETURN_WITHIN;
use sys::thread::lock;
use tokio::io::AsyncBufReadExt;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::last_login::LastLogin;
use super::{END_TIMEOUT, Host, Hosts, LOOK_EVERY, Route, Status};
use crate::membership::identity::PublicKey;
use crate::membership::members::Member;
use crate::membership::members::proof::Terms;
use crate::ssh::bundle::Bundle;
use crate::ssh::command::{Attempt, has_askpass, overrides};
use crate::ssh::connect::Ssh;
use crate::ssh::prompts::terminal;
use crate::ssh::tunnel::{Heard, Pipes, Tunnel};
use crate::ssh::{Message, SILENCE_MAX, listen_on_loopback};
use crate::{Daemon, block_on};

/// Longest time for a host to answer at first, and the same once another one has. Time at a prompt does not count.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const ALSO_WITHIN: Duration = Duration::from_secs(8);
/// Hosts are connected in turn. One that is idle for so long loses its turn.
const TURN: Duration = Duration::from_secs(2);
/// Silence after which another connection is tried beside the present one.
const DOUBT: Duration = Duration::from_secs(4);
/// The pauses between such attempts grow. Firewalls shut out who connects six times in 30 s, as `ufw limit` does.
const RETRY_AFTER: Duration = Duration::from_millis(500);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(7);
/// No login is faster. Until then the programs are not read, which leaves the cores to a job that has nothing to do.
const LOGIN_TIME_MIN: Duration = Duration::from_millis(50);
/// Times that a first connection is tried again which an sshd has dropped.
const DROPS_MAX: u32 = 4;

struct Link<'a> {
    daemon: &'a Daemon,
    hosts: &'a Hosts,
    host: &'a Host,
    /// Options for each ssh.
    overrides: Vec<&'static str>,
    tunnel: Arc<Tunnel>,
    /// Stands for the port of the host's daemon.
    entrance: SocketAddr,
    /// The host, once it has said hello.
    node: Cell<Option<NodeId>>,
    route: Cell<Route>,
    is_ending: Cell<bool>,
    /// Why home refuses a host whose daemon runs.
    refusal: OnceCell<anyhow::Error>,
    /// The last attempt to connect again has found this machine without a network.
    is_offline: Cell<bool>,
    /// See [`LastLogin::needs_user`].
    needs_user: Cell<bool>,
}

/// Returns when the job is over, or with the reason why the host cannot be used.
pub(super) fn serve(daemon: &Daemon, hosts: &Hosts, host: &Host) -> anyhow::Result<()> {
    let entrance = listen_on_loopback()?;
    let link = Link {
        daemon,
        hosts,
        host,
        overrides: overrides(&host.name),
        tunnel: Tunnel::new(hosts.exit),
        entrance: entrance.local_addr()?,
        node: Cell::default(),
        route: Cell::default(),
        is_ending: false.into(),
        refusal: OnceCell::new(),
        is_offline: false.into(),
        needs_user: false.into(),
    };
    let served = block_on(async {
        link.tunnel.open(entrance, 0)?;
        let connection = tokio::select! {
            biased;
            () = host.end.notified() => return Ok(()),
            connected = link.connect() => connected?,
        };
        let end = async {
            host.end.notified().await;
            link.is_ending.set(true);
            link.tunnel.tell(Message::Bye);
            sleep(END_TIMEOUT / 2).await;
        };
        tokio::select! {
            kept = link.keep(connection) => kept,
            () = end => Ok(()),
            () = link.await_start() => bail!("its daemon has started, but does not say hello"),
        }
    });
    lock(&daemon.view)
        .alive
        .retain(|node| Some(*node) != link.node.get());
    if let Some(why) = link
        .refusal
        .get()
        .or(served.as_ref().err())
        .filter(|_| !link.is_up())
    {
        link.remember(Err(format!("{why:#}")));
    }
    link.refusal.into_inner().map_or(served, Err)
}

impl Link<'_> {
    fn bundle(&self) -> anyhow::Result<&Bundle> {
        let read = || Bundle::read(&self.daemon.programs).map_err(|error| format!("{error:#}"));
        self.hosts
            .bundle
            .get_or_init(read)
            .as_ref()
            .map_err(|why| anyhow!("{why}"))
    }

    fn remember(&self, cores: Result<u32, String>) {
        self.hosts.last_logins.set(
            &self.host.name,
            &LastLogin {
                cores,
                needs_user: self.needs_user.get(),
            },
        );
    }

    /// Returns home's key, and the number that tells this host from home's others.
    fn id(&self) -> (PublicKey, u16) {
        (self.daemon.me, self.entrance.port())
    }

    fn is_up(&self) -> bool {
        matches!(*lock(&self.host.status), Status::Up(_))
    }

    /// Makes the first connection.
    async fn connect(&self) -> anyhow::Result<(Ssh, Pipes)> {
        let has_terminal = self.host.is_awaited && terminal().is_some();
        let attempt = Attempt {
            may_prompt: has_terminal || has_askpass(),
            has_terminal,
            may_share: true,
        };
        let mut pauses = (0..DROPS_MAX).map(|count| RETRY_AFTER / 2 * (1 << count));
        loop {
            let (mut ssh, mut pipes) = Ssh::start(&self.host.name, &self.overrides, attempt)?;
            let logged_in = self.log_in(&ssh, &mut pipes).await;
            self.needs_user.set(ssh.end_prompts() || ssh.needs_user());
            match (logged_in, pauses.next()) {
                (Err(_), Some(pause)) if ssh.is_dropped() && !self.needs_user.get() => {
                    sleep(pause).await
                }
                (Err(_), _) if ssh.needs_user() && self.hosts.has_terminal && !has_terminal => {
                    bail!(
                        "ssh has to ask for a password or about its key, and will for the next job"
                    )
                }
                (logged_in, _) => return logged_in.map(|()| (ssh, pipes)),
            }
        }
    }

    async fn log_in(&self, ssh: &Ssh, pipes: &mut Pipes) -> anyhow::Result<()> {
        let give_up = async {
            loop {
                sleep(LOOK_EVERY).await;
                let idle = ssh.idle_for();
                *lock(&self.host.uploaded) = ssh.uploaded();
                if idle >= TURN {
                    ssh.show_messages();
                    self.hosts.set(self.host, Status::Slow);
                }
                let has_another = self
                    .hosts
                    .statuses()
                    .any(|status| matches!(status, Status::Up(_)));
                if idle
                    >= if has_another {
                        ALSO_WITHIN
                    } else {
                        ANSWER_WITHIN
                    }
                {
                    return idle.as_secs();
                }
            }
        };
        let start = async {
            match timeout(LOGIN_TIME_MIN, pipes.input.fill_buf()).await {
                Ok(Ok([])) => ssh.fail().await,
                _ => {
                    ssh.bootstrap(pipes, self.bundle()?, self.id(), "host")
                        .await
                }
            }
        };
        tokio::select! {
            started = start => ensure!(started?, "its daemon has ended"),
            seconds = give_up => bail!("no answer within {seconds} s: check that `ssh {} true` works", self.host.name),
        }
        Ok(())
    }

    /// Returns if a host whose daemon has answered does not come up.
    async fn await_start(&self) {
        sleep(ALSO_WITHIN).await;
        if self.is_up() {
            std::future::pending::<()>().await;
        }
    }

    /// Carries the tunnel over one connection after another.
    async fn keep(&self, mut connection: (Ssh, Pipes)) -> anyhow::Result<()> {
        loop {
            connection.0.prepare_farewell(&connection.1);
            let closed = Notify::new();
            let carry = async {
                let hear = |heard| self.hear_or_refuse(heard);
                self.tunnel.carry(&mut connection.1, hear).await?;
                closed.notify_one();
                if !self.is_ending.get() {
                    std::future::pending::<()>().await;
                }
                Ok(())
            };
            // A silent connection stays until there is another one: it may recover, and may be the only one to be had.
            let replace = async {
                tokio::select! { () = closed.notified() => {}, () = self.tunnel.silence(DOUBT) => {} }
                self.reconnect().await
            };
            connection = tokio::select! {
                biased;
                ended = carry => return ended,
                () = self.await_loss() => bail!("it has been silent for {} s", SILENCE_MAX.as_secs()),
                next = replace => next?,
            };
        }
    }

    /// Returns when the host has been silent for too long. If this machine has slept or is offline, it gets time to join a network.
    async fn await_loss(&self) {
        let mut excused_until = Instant::now();
        self.is_offline.set(false);
        loop {
            // Unlike `Instant`, this clock runs while the machine sleeps.
            let before = SystemTime::now();
            sleep(RETRY_AFTER).await;
            if before.elapsed().is_ok_and(|took| took > DOUBT) {
                excused_until = Instant::now() + RETURN_WITHIN;
            }
            let longest = if self.is_offline.get() {
                RETURN_WITHIN
            } else {
                SILENCE_MAX
            };
            if self.tunnel.silent_for() >= longest && Instant::now() >= excused_until {
                return;
            }
        }
    }

    /// Tries connections of its own, since a shared one may be the one that is silent. If it is refused, that one is left.
    async fn reconnect(&self) -> anyhow::Result<(Ssh, Pipes)> {
        let mut attempt = Attempt {
            may_prompt: false,
            has_terminal: false,
            may_share: false,
        };
        let mut pause = RETRY_AFTER;
        loop {
            let began = Instant::now();
            let (ssh, mut pipes) = Ssh::start(&self.host.name, &self.overrides, attempt)?;
            let resumed = ssh.bootstrap(&mut pipes, self.bundle()?, self.id(), "resume");
            match timeout(ALSO_WITHIN, resumed).await {
                Ok(Ok(true)) => return Ok((ssh, pipes)),
                Ok(Ok(false)) => bail!("its daemon has ended"),
                _ if ssh.is_denied() && attempt.may_share => std::future::pending().await,
                _ if ssh.is_denied() => attempt.may_share = true,
                _ => {
                    self.is_offline.set(ssh.is_offline());
                    // Without a network the attempt has reached nobody.
                    pause = if ssh.is_offline() {
                        RETRY_AFTER
                    } else {
                        RETRY_AFTER_MAX.min(pause * 5 / 2)
                    };
                    sleep(pause.saturating_sub(began.elapsed())).await;
                }
            }
        }
    }

    /// A refusal is final, and ends the link as the end of the job does: without a `Bye` the host would wait for home.
    fn hear_or_refuse(&self, heard: Heard) {
        if self.refusal.get().is_none()
            && let Err(why) = self.hear(heard)
        {
            self.refusal.get_or_init(|| why);
            self.host.end.notify_one();
        }
    }

    fn hear(&self, heard: Heard) -> anyhow::Result<()> {
        let daemon = self.daemon;
        match (heard, self.node.get()) {
            (
                Heard::Message(Message::Hello {
                    unable: Some(why), ..
                }),
                _,
            ) => bail!("{}", shown(&why)),
            (Heard::Message(Message::Hello { key, home, .. }), None) => {
                let member = Member::new(&self.host.name, key, Some(self.entrance));
                let mut members = lock(&daemon.members);
                ensure!(
                    members.by_id(key.node_id()).is_none(),
                    "it has the key of another node"
                );
                members.admit(
                    &daemon.key,
                    member,
                    Terms {
                        host_only: true,
                        signs: true,
                    },
                );
                self.node.set(Some(key.node_id()));
                let direct = home.filter(|address| {
                    !address.is_unspecified() && UdpSocket::bind((*address, 0)).is_ok()
                });
                self.tunnel
                    .nudges
                    .store(direct.is_none(), std::sync::atomic::Ordering::Relaxed);
                self.route.set(Route {
                    direct,
                    ..Route::default()
                });
            }
            (Heard::Message(Message::Load(datagram)), Some(node)) => {
                let Datagram::Loads(vectors) = wire::datagram(&datagram)? else {
                    bail!("it sends no load")
                };
                let own = vectors
                    .iter()
                    .find(|aged| aged.load.node == node)
                    .context("it sends the load of another")?;
                lock(&daemon.view)
                    .loads
                    .insert(node, (own.load, Instant::now()));
            }
            // The hello and the first load come before any pong.
            (Heard::RoundTrip(round_trip), Some(node)) => {
                lock(&daemon.links).add_round_trip(node, round_trip);
                if !self.is_up() {
                    lock(&daemon.view).alive.push(node);
                    let load = lock(&daemon.view).loads.get(&node).map(|(load, _)| *load);
                    self.remember(Ok(load
                        .filter(|load| load.guests_max > 0)
                        .map_or(0, |load| load.cores.into())));
                    self.host
                        .needs_no_warning
                        .store(true, std::sync::atomic::Ordering::Relaxed);
                }
                self.hosts.set(
                    self.host,
                    Status::Up(Route {
                        round_trip,
                        ..self.route.get()
                    }),
                );
            }
            (Heard::RoundTrip(_), None) => {}
            (Heard::Message(_), _) => bail!("its daemon breaks the protocol"),
        }
        Ok(())
    }
}
