//! Datagrams between daemons: who is alive (SWIM), and who has how much load. Traffic does not
//! depend on the cluster's size.
//!
//! ```text
//!   8 bytes  the sender's name, which selects the key
//!   sealed:  8 bytes  digest of the sender's list of members
//!            the rest is a datagram of the cluster's protocol
//! ```

use std::collections::HashMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::load::{Load, MEASURE_EVERY, NodeId};
use cluster::load_gossip::{Aged, Board, partner};
use cluster::membership::{Effects, Membership, News, Peer, Timing};
use cluster::random::Random;
use cluster::wire::{self, DATAGRAM_BYTES_MAX, Datagram};
use node::listen::reachable;
use protocol::transport::datagram::{DatagramKey, SEAL_BYTES};
use sys::thread::lock;
use tokio::time::{Instant as Moment, sleep_until};

use super::{link_probes, peers};
use crate::balancing::measure::Wanting;
use crate::balancing::own_load::OwnLoad;
use crate::membership::identity::PublicKey;
use crate::membership::members::Member;
use crate::membership::own_address;
use crate::{Daemon, STACK_BYTES, unix_seconds};

/// Load vectors in a message; they fit three datagrams.
const WINDOW: usize = 32;
/// Nodes that receive the load vectors in each step.
const FAN_OUT: usize = 2;
/// Load measurements between two messages.
pub(crate) const MEASURED_EACH: u32 = 10;
/// Load measurements for each echo request to a node that this node's jobs use.
const ECHO_EACH: u32 = 3;
/// Shortest time between two requests for a member list to one node.
const EXCHANGE_EVERY: Duration = Duration::from_secs(2);
/// Nodes that do not answer are greeted again so often: they may have come back.
const GREET_EVERY: Duration = Duration::from_secs(5);
/// Clocks are compared with one other node so often.
const COMPARE_EVERY: Duration = Duration::from_secs(60);
/// Time without any sign of life after which a node counts as gone. Longer than it takes to hear
/// from all living nodes after a start or when the network is back.
pub(crate) const HEARD_LATELY: Duration = Duration::from_secs(30);
/// Largest datagram that is read, as it travels.
const PACKET_BYTES_MAX: usize = 2048;
/// Bytes that every path takes that can have IPv6 (RFC 8200, 5), and those of the headers of IPv6 and
/// UDP.
const PATH_BYTES: usize = 1280;
const HEADER_BYTES: usize = 48;
/// Name of the sender, and digest of its list.
const FRONT_BYTES: usize = 16;
const _: () = assert!(HEADER_BYTES + FRONT_BYTES + SEAL_BYTES + DATAGRAM_BYTES_MAX <= PATH_BYTES);

/// State of the cluster as this node knows it, for the other threads.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    /// Nodes that live, as far as is known, this one not among them.
    pub(crate) alive: Vec<NodeId>,
    /// Time of the last sign of life, for nodes that were alive lately.
    pub(crate) heard: HashMap<NodeId, Instant>,
    /// Time of the last datagram that has come from each node.
    pub(crate) datagrams: HashMap<NodeId, Instant>,
    /// Latest load vectors, and when they were taken.
    pub(crate) loads: HashMap<NodeId, (Load, Instant)>,
    /// Load vector of this node.
    pub(crate) own: Option<Load>,
    /// Sustained demand for the cores here, for decisions about what leaves.
    pub(crate) wanting: Wanting,
}

impl View {
    /// Takes in which nodes are alive at this moment.
    fn see(&mut self, alive: Vec<NodeId>, now: Instant) {
        self.heard
            .retain(|_, at| now.saturating_duration_since(*at) < HEARD_LATELY);
        self.datagrams
            .retain(|_, at| now.saturating_duration_since(*at) < HEARD_LATELY);
        self.heard.extend(alive.iter().map(|node| (*node, now)));
        self.alive = alive;
    }

    /// Whether this node was seen to live in the last [`HEARD_LATELY`].
    pub(crate) fn was_heard(&self, node: NodeId, now: Instant) -> bool {
        let at = self.heard.get(&node);
        at.is_some_and(|at| now.saturating_duration_since(*at) < HEARD_LATELY)
    }
}

/// The driver of one node's gossip.
struct Gossip {
    daemon: Arc<Daemon>,
    socket: tokio::net::UdpSocket,
    /// Own address of the socket.
    bound: SocketAddr,
    began: Instant,
    me: NodeId,
    random: Random,
    board: Board,
    /// `None` until this node knows its own address.
    membership: Option<Membership>,
    own: OwnLoad,
    keys: HashMap<NodeId, Keys>,
    exchanged: HashMap<NodeId, Instant>,
    /// Time of the last clock comparison with this node.
    compared: Instant,
}

/// Keys for datagrams to and from one member.
struct Keys {
    key: PublicKey,
    seal: DatagramKey,
    open: DatagramKey,
}

/// Runs until the daemon ends.
pub(crate) fn run(daemon: &Arc<Daemon>, socket: UdpSocket) {
    let worked = crate::block_on(async {
        socket.set_nonblocking(true)?;
        let socket = tokio::net::UdpSocket::from_std(socket)?;
        Gossip::new(daemon, socket)?.drive().await
    });
    if let Err(error) = worked {
        daemon.event(&format!("gossip has ended: {error:#}"));
    }
}

impl Gossip {
    fn new(daemon: &Arc<Daemon>, socket: tokio::net::UdpSocket) -> anyhow::Result<Gossip> {
        let me = daemon.me.node_id();
        Ok(Gossip {
            daemon: Arc::clone(daemon),
            bound: socket.local_addr()?,
            socket,
            began: Instant::now(),
            me,
            random: crate::random()?,
            board: Board::new(me, WINDOW, true),
            membership: None,
            own: OwnLoad::new(daemon),
            keys: HashMap::new(),
            exchanged: HashMap::new(),
            compared: Instant::now(),
        })
    }

    async fn drive(mut self) -> anyhow::Result<()> {
        let mut measuring = tokio::time::interval(MEASURE_EVERY);
        measuring.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut greeting = tokio::time::interval(GREET_EVERY);
        let mut packet = [0; PACKET_BYTES_MAX];
        let mut measured = 0_u32;
        let daemon = Arc::clone(&self.daemon);
        loop {
            let due = self.membership.as_ref().and_then(Membership::due);
            let due = due.map_or_else(
                || Moment::now() + GREET_EVERY,
                |due| Moment::from_std(self.began + due),
            );
            tokio::select! {
                received = self.socket.recv_from(&mut packet) => match received {
                    Ok((bytes, from)) => {
                        self.daemon.counters.received.count(bytes);
                        self.receive(&mut packet[..bytes], from).await;
                    }
                    // Mostly the late error of an earlier datagram that was not accepted.
                    Err(error) => tracing::debug!("receive a datagram: {error}"),
                },
                () = sleep_until(due) => self.tick().await,
                _ = measuring.tick() => {
                    let own = self.own.measure();
                    self.knock(own).await;
                    measured = measured.wrapping_add(1);
                    if measured.is_multiple_of(ECHO_EACH) {
                        self.echo(&link_probes::used(&daemon)).await;
                    }
                    if measured.is_multiple_of(MEASURED_EACH) {
                        self.step(own).await;
                    }
                }
                _ = greeting.tick() => {
                    self.greet().await;
                    self.compare_clocks();
                    own_address::check(&self.daemon);
                }
                () = daemon.list_changed.notified() => self.greet().await,
            }
        }
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Greets members that are not known to live; from now on with this list of them.
    async fn greet(&mut self) {
        let (own, others): (Vec<Member>, Vec<Member>) = {
            let members = lock(&self.daemon.members);
            let present = members.present().cloned();
            present.partition(|member| member.key == self.daemon.me)
        };
        self.keys.retain(|id, keys| {
            others
                .iter()
                .any(|m| m.key == keys.key && m.key.node_id() == *id)
        });
        for member in &others {
            self.add_keys(member);
        }
        lock(&self.daemon.links).retain(|node| self.keys.contains_key(&node));
        let Some(address) = own.first().and_then(|me| me.address) else {
            return;
        };
        let moved = |membership: &Membership| membership.me().address != address;
        if self.membership.as_ref().is_none_or(moved) {
            let me = Peer {
                node: self.me,
                address,
                life: Peer::life_at(unix_seconds()),
            };
            let timing = Timing::lan(others.len() + 1);
            self.membership = Some(Membership::new(me, timing, self.me.0 ^ me.life));
        }
        let now = self.now();
        for address in others.iter().filter_map(|member| member.address) {
            let Some(membership) = &mut self.membership else {
                return;
            };
            let peers = membership.members();
            if peers.iter().any(|peer| peer.address == address) {
                continue;
            }
            match membership.join(address, now) {
                Ok(effects) => self.carry_out(effects).await,
                Err(error) => tracing::debug!("greet {address}: {error}"),
            }
        }
    }

    fn add_keys(&mut self, member: &Member) {
        let id = member.key.node_id();
        if self.keys.contains_key(&id) {
            return;
        }
        let (me, other) = (*self.daemon.me.as_bytes(), *member.key.as_bytes());
        let made = self.daemon.secret_with(&member.key).and_then(|secret| {
            Ok(Keys {
                key: member.key,
                seal: DatagramKey::derive(&secret, &me, &other)?,
                open: DatagramKey::derive(&secret, &other, &me)?,
            })
        });
        match made {
            Ok(keys) => {
                self.keys.insert(id, keys);
            }
            Err(error) => tracing::warn!("node {}: {error:#}", member.name),
        }
    }

    async fn tick(&mut self) {
        let now = self.now();
        let Some(membership) = &mut self.membership else {
            return;
        };
        match membership.tick(now) {
            Ok(effects) => self.carry_out(effects).await,
            Err(error) => tracing::debug!("{error}"),
        }
    }

    async fn receive(&mut self, packet: &mut [u8], from: SocketAddr) {
        let Some((head, sealed)) = packet.split_first_chunk_mut::<8>() else {
            return;
        };
        let sender = NodeId(u64::from_le_bytes(*head));
        // Datagrams of strangers are not logged: any machine can send them.
        let Some(keys) = self.keys.get(&sender) else {
            return;
        };
        let plain = match keys.open.open(head, sealed) {
            Ok(plain) => plain,
            Err(error) => return tracing::debug!("datagram from {from}: {error}"),
        };
        let Some((digest, inner)) = plain.split_first_chunk::<8>() else {
            return;
        };
        let key = keys.key;
        lock(&self.daemon.view)
            .datagrams
            .insert(sender, Instant::now());
        if u64::from_le_bytes(*digest) != lock(&self.daemon.members).digest() {
            self.exchange(sender, key);
        }
        let now = self.now();
        match wire::datagram(inner) {
            Ok(Datagram::Membership(message)) => {
                let Some(membership) = &mut self.membership else {
                    return;
                };
                match membership.receive(message, now) {
                    Ok(effects) => self.carry_out(effects).await,
                    Err(error) => tracing::debug!("from {from}: {error}"),
                }
            }
            Ok(Datagram::Loads(vectors)) => {
                self.board.hear(&vectors, now);
            }
            Ok(Datagram::EchoRequest(token)) => {
                self.send(sender, from, &wire::echo_reply(token)).await
            }
            Ok(Datagram::EchoReply(token)) => {
                let time = now.checked_sub(Duration::from_nanos(token));
                // A datagram can be replayed.
                if let Some(time) = time.filter(|time| *time < HEARD_LATELY) {
                    lock(&self.daemon.links).add_round_trip(sender, time);
                }
            }
            Err(error) => tracing::debug!("from {from}: {error}"),
        }
    }

    /// Sends an echo request to one of these nodes. The token is the present time.
    async fn echo(&self, nodes: &[NodeId]) {
        let node = lock(&self.daemon.links).next_echo(nodes, self.now());
        if let Some(node) = node
            && let Some(address) = self.address_of(node)
        {
            let request = wire::echo_request(self.now().as_nanos() as u64);
            self.send(node, address, &request).await;
        }
    }

    fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        lock(&self.daemon.members).by_id(node)?.address
    }

    /// Sends the time of this node's clock to one node after another, with the list of members.
    fn compare_clocks(&mut self) {
        if self.compared.elapsed() < COMPARE_EVERY {
            return;
        }
        self.compared = Instant::now();
        let alive = lock(&self.daemon.view).alive.clone();
        if !alive.is_empty()
            && let id = alive[cluster::random::below(&mut self.random, alive.len())]
            && let Some(key) = self.keys.get(&id).map(|keys| keys.key)
        {
            self.exchange(id, key);
        }
    }

    /// Exchanges member lists with a node whose list differs.
    fn exchange(&mut self, id: NodeId, key: PublicKey) {
        let now = Instant::now();
        let lately = self.exchanged.get(&id);
        if lately.is_some_and(|at| now.duration_since(*at) < EXCHANGE_EVERY) {
            return;
        }
        self.exchanged.insert(id, now);
        let Some(member) = lock(&self.daemon.members).by_key(&key).cloned() else {
            return;
        };
        let daemon = Arc::clone(&self.daemon);
        let started = sys::thread::spawn("member-lists", STACK_BYTES, move || {
            if let Err(error) = peers::exchange(&daemon, &member) {
                tracing::debug!("exchange lists with {}: {error:#}", member.name);
            }
        });
        if let Err(error) = started {
            tracing::warn!("no thread for an exchange of lists: {error}");
        }
    }

    async fn carry_out(&mut self, effects: Effects) {
        for (to, message) in effects.send {
            let key = {
                let members = lock(&self.daemon.members);
                let at = members.present().find(|member| member.address == Some(to));
                at.map(|member| member.key)
            };
            if let Some(key) = key
                && let Ok(datagram) = wire::membership(&message)
            {
                self.send(key.node_id(), to, &datagram).await;
            }
        }
        for news in effects.news {
            match news {
                News::Up(peer) => self.tell(peer.node, "is up"),
                News::Down(peer) => {
                    self.board.forget(peer.node);
                    self.tell(peer.node, "no longer answers");
                }
                News::Again { now, .. } => self.tell(now.node, "is up again"),
                News::Renamed(_) => {}
            }
        }
        self.show();
    }

    fn tell(&self, node: NodeId, what: &str) {
        if let Some(name) = self.daemon.name_of(node) {
            self.daemon.event(&format!("node {name} {what}"));
        }
    }

    /// Once a second: sends load vectors to some other nodes, and an echo request to one.
    async fn step(&mut self, own: Load) {
        let mut vectors: Vec<Aged> = Vec::new();
        self.board.tell(own, self.now(), &mut vectors);
        if let Ok(datagrams) = wire::loads(&vectors) {
            for (to, address) in self.recipients() {
                for datagram in &datagrams {
                    self.send(to, address, datagram).await;
                }
            }
        }
        self.show();
        let alive = lock(&self.daemon.view).alive.clone();
        self.echo(&alive).await;
    }

    /// Sends this node's load to those that are to receive datagrams now.
    async fn knock(&mut self, own: Load) {
        let to: Vec<NodeId> = {
            let mut knocks = lock(&self.daemon.knocks);
            knocks.retain(|_, until| *until > Instant::now());
            knocks.keys().copied().collect()
        };
        if to.is_empty() {
            return;
        }
        let vector = Aged {
            load: own,
            age: Duration::ZERO,
        };
        let datagrams = wire::loads(&[vector]).unwrap_or_default();
        for id in to {
            if let Some(address) = self.address_of(id) {
                for datagram in &datagrams {
                    self.send(id, address, datagram).await;
                }
            }
        }
    }

    /// Some members, chosen at random.
    fn recipients(&mut self) -> Vec<(NodeId, SocketAddr)> {
        let peers = self.membership.as_ref().map(Membership::members);
        let peers = peers.unwrap_or_default().to_vec();
        let ids: Vec<NodeId> = peers.iter().map(|peer| peer.node).collect();
        let mut chosen: Vec<(NodeId, SocketAddr)> = Vec::new();
        for _ in 0..FAN_OUT {
            let Some(id) = partner(&ids, self.me, &mut self.random) else {
                break;
            };
            let peer = peers.iter().find(|peer| peer.node == id);
            chosen.extend(peer.map(|peer| (peer.node, peer.address)));
        }
        chosen.dedup();
        chosen
    }

    /// Shows the other threads what is known now.
    fn show(&self) {
        let now = Instant::now();
        let alive = self.membership.as_ref().map(Membership::members);
        let alive = alive.unwrap_or_default().iter().map(|peer| peer.node);
        let mut view = lock(&self.daemon.view);
        view.see(alive.collect(), now);
        let known = self.board.all();
        view.loads = known
            .map(|known| {
                let taken = now.checked_sub(known.age(self.now())).unwrap_or(now);
                (known.load.node, (known.load, taken))
            })
            .collect();
    }

    async fn send(&self, to: NodeId, address: SocketAddr, datagram: &[u8]) {
        let Some(keys) = self.keys.get(&to) else {
            return;
        };
        let digest = lock(&self.daemon.members).digest();
        let plain = [&digest.to_le_bytes()[..], datagram].concat();
        let mut packet = self.me.0.to_le_bytes().to_vec();
        let sealed = keys.seal.seal(&plain, &mut packet);
        if let Err(error) = sealed {
            return tracing::warn!("datagram to {address}: {error}");
        }
        // Lost, as any datagram may be.
        let to = reachable(address, self.bound);
        match self.socket.send_to(&packet, to).await {
            Ok(bytes) => self.daemon.counters.sent.count(bytes),
            Err(error) => tracing::debug!("datagram to {address}: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_heard_lately_is_remembered_for_a_while() {
        let (one, other) = (NodeId(1), NodeId(2));
        let began = Instant::now();
        let mut view = View::default();
        view.see(vec![one, other], began);
        view.see(vec![other], began + Duration::from_secs(1));
        let soon = began + HEARD_LATELY - Duration::from_millis(1);
        assert!(view.was_heard(one, soon) && view.was_heard(other, soon));
        let later = began + HEARD_LATELY;
        assert!(!view.was_heard(one, later) && view.was_heard(other, later));
        view.see(Vec::new(), later);
        assert_eq!(view.heard.len(), 1);
    }
}
