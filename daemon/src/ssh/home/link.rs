//! Home's connection with one host: made, kept up, and ended. What the host says stands in for gossip.

use std::cell::{Cell, OnceCell};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use cluster::load::NodeId;
use cluster::wire::{self, Datagram};
use node::api::job::shown;
use protocol::contact::SILENT_AFTER;
use sys::thread::lock;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::login::Login;
use super::{END_TIMEOUT, FAREWELL_WITHIN, Host, Hosts, Reach, Status};
use crate::membership::members::proof::Terms;
use crate::membership::members::{Member, Membership};
use crate::ssh::connect::Ssh;
use crate::ssh::tunnel::{DOUBT_AFTER, Heard, Pipes, Tunnel};
use crate::ssh::{Message, listen_on_loopback};
use crate::{Daemon, block_on};

/// Longest time from the start of a host's daemon to its hello.
const HELLO_WITHIN: Duration = Duration::from_secs(8);

struct Link<'a> {
    daemon: &'a Daemon,
    hosts: &'a Hosts,
    host: &'a Host,
    login: Login<'a>,
    tunnel: Arc<Tunnel>,
    /// Stands for the port of the host's daemon.
    entrance: SocketAddr,
    /// The host, once it has said hello.
    node: Cell<Option<NodeId>>,
    reach: Cell<Reach>,
    is_ending: Cell<bool>,
    /// Stays set once the job is over: an attempt that was given up may still reach the host.
    is_reconnecting: Cell<bool>,
    /// Why home refuses a host whose daemon runs.
    refusal: OnceCell<anyhow::Error>,
}

/// Returns when the job is over, or with the reason why the host cannot be used; and whether a later login may find it up.
pub(super) fn serve(
    daemon: &Daemon,
    hosts: &Hosts,
    host: &Host,
    tunnel: Arc<Tunnel>,
) -> (anyhow::Result<()>, bool) {
    let (entrance, listener) =
        match listen_on_loopback().and_then(|listener| Ok((listener.local_addr()?, listener))) {
            Ok(listening) => listening,
            Err(error) => return (Err(error), false),
        };
    let link = Link {
        daemon,
        hosts,
        host,
        login: Login::new(daemon, hosts, host, entrance.port()),
        tunnel,
        entrance,
        node: Cell::default(),
        reach: Cell::default(),
        is_ending: false.into(),
        is_reconnecting: false.into(),
        refusal: OnceCell::new(),
    };
    let served = block_on(async {
        link.tunnel.open(listener, 0)?;
        let connection = tokio::select! {
            biased;
            () = host.end.notified() => return Ok(()),
            connected = link.login.connect() => connected?,
        };
        tokio::select! {
            kept = link.keep(connection) => kept,
            () = link.await_end() => Ok(()),
            () = link.await_start() => bail!("its daemon has started, but does not say hello"),
        }
    });
    link.set_alive(false);
    if let Some(why) = link
        .refusal
        .get()
        .or(served.as_ref().err())
        .filter(|_| !link.is_up())
    {
        link.login.remember(Err(format!("{why:#}")));
    }
    (
        link.refusal.into_inner().map_or(served, Err),
        link.login.was_down(),
    )
}

impl Link<'_> {
    fn is_up(&self) -> bool {
        matches!(*lock(&self.host.status), Status::Up(_))
    }

    /// Offers the host to the job and the balancer, or withdraws it.
    fn set_alive(&self, is_alive: bool) {
        let alive = &mut lock(&self.daemon.view).alive;
        match self.node.get() {
            Some(node) if is_alive => alive.extend((!alive.contains(&node)).then_some(node)),
            own => alive.retain(|node| Some(*node) != own),
        }
    }

    /// Returns if a host whose daemon has answered does not come up.
    async fn await_start(&self) {
        sleep(HELLO_WITHIN).await;
        if self.is_up() {
            std::future::pending::<()>().await;
        }
    }

    /// Tells the host when the job is over. Returns if it does not close the connection then.
    async fn await_end(&self) {
        self.host.end.notified().await;
        self.is_ending.set(true);
        self.tunnel.tell(Message::Bye);
        sleep(END_TIMEOUT / 2).await;
        // Its guests would compute on for hours. The last ssh has to end before this daemon does.
        if self.tunnel.silent_for() > DOUBT_AFTER || self.is_reconnecting.get() {
            sleep(FAREWELL_WITHIN - END_TIMEOUT).await;
        }
    }

    /// Carries the tunnel over one connection after another. The job decides how long it waits for a silent host.
    async fn keep(&self, mut connection: (Ssh, Pipes)) -> anyhow::Result<()> {
        loop {
            connection.0.prepare_farewell(&connection.1);
            self.is_reconnecting.update(|it| it && self.is_ending.get());
            let closed = Notify::new();
            let carry = async {
                let hear = |heard| self.hear_or_refuse(heard);
                self.tunnel.carry(&mut connection.1, hear).await?;
                closed.notify_one();
                if !self.is_ending.get() || self.tunnel.silent_for() > DOUBT_AFTER {
                    std::future::pending::<()>().await;
                } else if self.is_reconnecting.get() {
                    // The host also closes a connection when it gets the next, and may not have read the `Bye`.
                    sleep(6 * END_TIMEOUT).await;
                }
                Ok(())
            };
            // A silent connection stays until there is another one: it may recover, and may be the only one to be had.
            let replace = async {
                if self.hosts.via.is_some() {
                    closed.notified().await;
                    bail!("the connection or the command of --via has ended");
                }
                tokio::select! { () = closed.notified() => {}, () = self.tunnel.silence(SILENT_AFTER) => {} }
                self.set_alive(false);
                self.is_reconnecting.set(true);
                self.login.reconnect(&self.tunnel).await
            };
            connection = tokio::select! {
                biased;
                ended = carry => return ended,
                next = replace => next?,
            };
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
            ) if self.hosts.needs_guests => bail!("{}", shown(&why)),
            (Heard::Message(Message::Hello { key, home, .. }), None) => {
                let member = Member::new(&self.host.name, key, Some(self.entrance));
                let mut members = lock(&daemon.members);
                ensure!(
                    members.by_id(key.node_id()).is_none(),
                    "it has the key of another node"
                );
                if let Some(former) = members.by_name(&self.host.name).map(|former| former.key) {
                    members.change(&daemon.key, &former, |former| {
                        former.membership = Membership::Left
                    });
                }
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
                // A server behind a reverse tunnel sees its clients on its own loopback.
                let may_be_relayed =
                    direct.is_none_or(|address| address.to_canonical().is_loopback());
                self.tunnel
                    .nudges
                    .store(may_be_relayed, std::sync::atomic::Ordering::Relaxed);
                self.reach.set(Reach {
                    direct,
                    ..Reach::default()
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
                let now = crate::unix_seconds();
                if !self.is_up()
                    && let Some(link) = self.hosts.last_logins.link(&self.host.name, now)
                {
                    lock(&daemon.links).recall_probe(node, link, daemon.began.elapsed());
                }
                self.set_alive(true);
                if !self.is_up() {
                    // The job's first transfers would make it seem slow.
                    daemon.has_new_link.notify_one();
                    let load = lock(&daemon.view).loads.get(&node).map(|(load, _)| *load);
                    self.login.remember(Ok(load
                        .filter(|load| load.guests_max > 0)
                        .map_or(0, |load| load.cores.into())));
                    self.host
                        .needs_no_warning
                        .store(true, std::sync::atomic::Ordering::Relaxed);
                }
                self.hosts.set(
                    self.host,
                    Status::Up(Reach {
                        round_trip,
                        ..self.reach.get()
                    }),
                );
            }
            (Heard::RoundTrip(_), None) => {}
            (Heard::Message(_), _) => bail!("its daemon breaks the protocol"),
        }
        Ok(())
    }
}
