//! Membership: who is in the cluster, by SWIM (the library `foca`), driven without I/O.
//!
//! The caller delivers datagrams, calls [`Membership::tick`] when [`Membership::due`] says so, and
//! carries out the [`Effects`]. SWIM spreads changes, not the whole list: a node that joins takes
//! the whole list from one member ([`Membership::standings`], [`Membership::merge`]), over a
//! connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

pub use foca::State as Liveness;
use foca::{Foca, Identity, Notification, OwnedNotification, PeriodicParams, Timer};
use serde::{Deserialize, Serialize};

use crate::load::NodeId;
use crate::random::Random;
use crate::wire::{MEMBERSHIP_BYTES_MAX, MemberCodec};

/// Most entries that [`Membership::merge`] reads of one answer.
pub const STANDINGS_MAX: usize = 1 << 20;

/// A member: its name, its address, and the number of its life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Peer {
    /// Name of the member.
    pub node: NodeId,
    /// Address where the member receives datagrams; one node has one address.
    pub address: SocketAddr,
    /// Number of the life, see [`Peer::life_at`]: of two with the same address, the later counts.
    pub life: u64,
}

/// Low bits of a life: how often it was renewed.
const RENEWAL_BITS: u32 = 8;
/// Longest step of a renewal, in bits.
const STEP_BITS_MAX: u64 = 40;

impl Peer {
    /// The life of a node that starts when its clock shows these seconds. Usually it is later than
    /// all former ones; it need not be, since clocks are set back.
    pub fn life_at(seconds: u64) -> u64 {
        seconds.saturating_mul(1 << RENEWAL_BITS)
    }
}

impl Identity for Peer {
    type Addr = SocketAddr;

    /// A node that was declared dead by mistake returns as its next life. So does one whose clock
    /// was set back, until its life is later than the one that others remember: each step is twice as
    /// long as the last, so that a few suffice whatever the clock has shown.
    fn renew(&self) -> Option<Peer> {
        let renewals = self.life % (1 << RENEWAL_BITS);
        let step = 1_u64 << renewals.min(STEP_BITS_MAX);
        let later = (self.life >> RENEWAL_BITS).checked_add(step)?;
        let renewals = (renewals + 1).min((1 << RENEWAL_BITS) - 1);
        Some(Peer {
            life: later.checked_mul(1 << RENEWAL_BITS)? | renewals,
            ..*self
        })
    }

    fn addr(&self) -> SocketAddr {
        self.address
    }

    fn win_addr_conflict(&self, other: &Peer) -> bool {
        (self.life, self.node) > (other.life, other.node)
    }
}

/// How fast failures are noticed, and what that costs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Interval at which each node probes one other.
    pub probe_every: Duration,
    /// Longest wait for the answer to a probe; then three other nodes are asked to probe. Shorter
    /// than half of `probe_every`.
    pub answer_within: Duration,
    /// Time that a suspect has to refute the suspicion.
    pub suspect_for: Duration,
    /// Interval at which a node sends news to three others, while there is any.
    pub tell_every: Duration,
    /// How often each node passes on each piece of news.
    pub tell_times: u8,
    /// Time for which dead nodes are remembered, so that old news does not revive them.
    pub remember_dead: Duration,
}

impl Timing {
    /// Timing for a local network of about `nodes` nodes.
    pub fn lan(nodes: usize) -> Timing {
        let digits = (nodes.max(10) as f64).log10();
        Timing {
            probe_every: Duration::from_secs(1),
            answer_within: Duration::from_millis(400),
            suspect_for: Duration::from_secs_f64(2.0 * digits),
            tell_every: Duration::from_millis(200),
            tell_times: (4.0 * digits).min(200.0) as u8,
            remember_dead: Duration::from_secs(24 * 3600),
        }
    }

    fn config(&self) -> foca::Config {
        let some = |n| NonZeroUsize::new(n).unwrap_or(NonZeroUsize::MIN);
        let every = |frequency, members| {
            Some(PeriodicParams {
                frequency,
                num_members: some(members),
            })
        };
        foca::Config {
            probe_period: self.probe_every,
            probe_rtt: self.answer_within,
            num_indirect_probes: some(3),
            max_transmissions: NonZeroU8::new(self.tell_times).unwrap_or(NonZeroU8::MIN),
            suspect_to_down_after: self.suspect_for,
            remove_down_after: Some(self.remember_dead),
            max_packet_size: some(MEMBERSHIP_BYTES_MAX),
            notify_down_members: true,
            periodic_announce: every(Duration::from_secs(30), 1),
            periodic_announce_to_down_members: every(Duration::from_secs(60), 2),
            periodic_gossip: every(self.tell_every, 3),
        }
    }
}

/// A change of the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum News {
    /// The node has joined or returned.
    Up(Peer),
    /// The node has left, or does not answer any more.
    Down(Peer),
    /// The node has begun another life: agreements with the earlier life are void.
    Again {
        /// The node in its earlier life.
        before: Peer,
        /// The node in its present life.
        now: Peer,
    },
    /// Others had declared this node dead; it continues as this peer.
    Renamed(Peer),
}

/// Actions for the caller.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages to send, each at most [`MEMBERSHIP_BYTES_MAX`] bytes.
    pub send: Vec<(SocketAddr, Vec<u8>)>,
    /// Changes, in order.
    pub news: Vec<News>,
}

/// Whether a member lives, as one node knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The member.
    pub peer: Peer,
    /// How often the member has refuted that it is dead, in this life.
    pub incarnation: u16,
    /// State of the member as this node knows it.
    pub state: Liveness,
}

/// A message that cannot be used, or one that cannot be encoded.
#[derive(Debug, thiserror::Error)]
#[error("membership: {0}")]
pub struct MemberError(foca::Error);

/// One node's part of the membership protocol.
pub struct Membership {
    foca: Foca<Peer, MemberCodec, Random, foca::NoCustomBroadcast>,
    clockwork: Clockwork,
}

/// Requests of the library, gathered while it works.
#[derive(Default)]
struct Clockwork {
    now: Duration,
    /// By time and number: earliest first; alarms of the same moment in the order in which they were set.
    timers: BTreeMap<(Duration, u64), Timer<Peer>>,
    alarms: u64,
    active: Vec<Peer>,
    effects: Effects,
}

impl foca::Runtime<Peer> for &mut Clockwork {
    fn notify(&mut self, notification: Notification<'_, Peer>) {
        match notification.to_owned() {
            OwnedNotification::MemberUp(peer) => {
                if let Err(at) = self.active.binary_search(&peer) {
                    self.active.insert(at, peer);
                }
                self.effects.news.push(News::Up(peer));
            }
            OwnedNotification::MemberDown(peer) => {
                self.active.retain(|p| *p != peer);
                self.effects.news.push(News::Down(peer));
            }
            OwnedNotification::Rename(before, now) => {
                if let Ok(at) = self.active.binary_search(&before) {
                    self.active.remove(at);
                    if let Err(at) = self.active.binary_search(&now) {
                        self.active.insert(at, now);
                    }
                    self.effects.news.push(News::Again { before, now });
                }
            }
            OwnedNotification::Rejoin(me) => self.effects.news.push(News::Renamed(me)),
            OwnedNotification::Active | OwnedNotification::Idle | OwnedNotification::Defunct => {}
        }
    }

    fn send_to(&mut self, to: Peer, data: &[u8]) {
        self.effects.send.push((to.address, data.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<Peer>, after: Duration) {
        self.alarms += 1;
        self.timers.insert((self.now + after, self.alarms), timer);
    }
}

impl Membership {
    /// A cluster of this node alone. `seed` must differ between nodes.
    pub fn new(me: Peer, timing: Timing, seed: u64) -> Membership {
        Membership {
            foca: Foca::new(me, timing.config(), Random::new(seed), MemberCodec),
            clockwork: Clockwork::default(),
        }
    }

    /// This node as others know it now.
    pub fn me(&self) -> Peer {
        *self.foca.identity()
    }

    /// The other members that are not known to be dead, sorted.
    pub fn members(&self) -> &[Peer] {
        &self.clockwork.active
    }

    /// When [`tick`](Membership::tick) has something to do.
    pub fn due(&self) -> Option<Duration> {
        self.clockwork.timers.keys().next().map(|(due, _)| *due)
    }

    /// Asks the node at this address to let this one in. Ask again until there are members: the
    /// message may be lost.
    pub fn join(&mut self, at: SocketAddr, now: Duration) -> Result<Effects, MemberError> {
        let contact = Peer {
            node: NodeId(0),
            address: at,
            life: 0,
        };
        self.work(now, |foca, clockwork| foca.announce(contact, clockwork))
    }

    /// Takes in a message of another node. A malformed one changes nothing.
    pub fn receive(&mut self, message: &[u8], now: Duration) -> Result<Effects, MemberError> {
        self.work(now, |foca, clockwork| foca.handle_data(message, clockwork))
    }

    /// Handles alarms that are due. After an error the next call handles the rest.
    pub fn tick(&mut self, now: Duration) -> Result<Effects, MemberError> {
        self.work(now, |foca, clockwork| {
            while let Some(alarm) = clockwork.timers.first_entry()
                && alarm.key().0 <= now
            {
                foca.handle_timer(alarm.remove(), &mut *clockwork)?;
            }
            Ok(())
        })
    }

    /// Notifies others that this node leaves. It takes no part afterwards.
    pub fn leave(&mut self, now: Duration) -> Result<Effects, MemberError> {
        self.work(now, |foca, clockwork| foca.leave_cluster(clockwork))
    }

    /// All members that this node knows, itself included: for a node that joins, and now and then
    /// for another, since news that was lost on the way is not sent again.
    pub fn standings(&self) -> Vec<Standing> {
        let me = std::iter::once(Standing {
            peer: self.me(),
            incarnation: 0,
            state: Liveness::Alive,
        });
        let others = self.foca.iter_membership_state().map(|member| Standing {
            peer: *member.id(),
            incarnation: member.incarnation(),
            state: member.state(),
        });
        me.chain(others).collect()
    }

    /// Takes in the list of another node, at most [`STANDINGS_MAX`] entries. New entries are passed
    /// on if `tell` is set; a joining node does not pass on the list it has just received.
    pub fn merge(
        &mut self,
        standings: &[Standing],
        tell: bool,
        now: Duration,
    ) -> Result<Effects, MemberError> {
        let standings = standings.iter().take(STANDINGS_MAX);
        let updates = standings.map(|s| foca::Member::new(s.peer, s.incarnation, s.state));
        self.work(now, |foca, clockwork| {
            foca.apply_many(updates, tell, clockwork)
        })
    }

    fn work(
        &mut self,
        now: Duration,
        step: impl FnOnce(
            &mut Foca<Peer, MemberCodec, Random, foca::NoCustomBroadcast>,
            &mut Clockwork,
        ) -> Result<(), foca::Error>,
    ) -> Result<Effects, MemberError> {
        self.clockwork.now = self.clockwork.now.max(now);
        step(&mut self.foca, &mut self.clockwork).map_err(MemberError)?;
        Ok(std::mem::take(&mut self.clockwork.effects))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn peer(node: u64, life: u64) -> Peer {
        Peer {
            node: NodeId(node),
            address: SocketAddr::from(([127, 0, 0, 1], 1000 + node as u16)),
            life,
        }
    }

    fn alone(node: u64, life: u64) -> Membership {
        Membership::new(peer(node, life), Timing::lan(3), node * 100 + life)
    }

    /// Delivers all messages at once; returns all news with the node that received them.
    fn settle(
        nodes: &mut [Membership],
        from: usize,
        effects: Effects,
        now: Duration,
    ) -> Vec<(usize, News)> {
        let mut heard: Vec<(usize, News)> = effects.news.iter().map(|n| (from, *n)).collect();
        let mut mail = effects.send;
        while let Some((to, message)) = mail.pop() {
            let Some(at) = nodes.iter().position(|n| n.me().address == to) else {
                continue;
            };
            let effects = nodes[at].receive(&message, now).expect("well-formed");
            heard.extend(effects.news.iter().map(|n| (at, *n)));
            mail.extend(effects.send);
        }
        heard
    }

    /// Has the second node join the first; returns as [`settle`].
    fn join(nodes: &mut [Membership], now: Duration) -> Vec<(usize, News)> {
        let effects = nodes[1].join(peer(1, 0).address, now).expect("announced");
        settle(nodes, 1, effects, now)
    }

    fn pair() -> [Membership; 2] {
        let mut nodes = [alone(1, 1), alone(2, 1)];
        join(&mut nodes, SECOND);
        nodes
    }

    #[test]
    fn a_node_joins_by_an_address_alone() {
        let nodes = pair();
        assert_eq!(nodes[0].members(), [peer(2, 1)]);
        assert_eq!(nodes[1].members(), [peer(1, 1)]);
        assert!(nodes[0].due().is_some());
    }

    #[test]
    fn a_node_that_leaves_is_down_at_once() {
        let mut nodes = pair();
        let effects = nodes[1].leave(2 * SECOND).expect("told");
        let heard = settle(&mut nodes, 1, effects, 2 * SECOND);
        assert!(heard.contains(&(0, News::Down(peer(2, 1)))), "{heard:?}");
        assert!(nodes[0].members().is_empty());
    }

    #[test]
    fn a_node_that_starts_again_is_another_life_of_the_same() {
        let mut nodes = pair();
        nodes[1] = alone(2, 7);
        let heard = join(&mut nodes, 3 * SECOND);
        let again = News::Again {
            before: peer(2, 1),
            now: peer(2, 7),
        };
        assert!(heard.contains(&(0, again)), "{heard:?}");
        assert_eq!(nodes[0].members(), [peer(2, 7)]);
    }

    #[test]
    fn a_node_declared_dead_by_mistake_returns_as_its_next_life() {
        let mut nodes = pair();
        let dead = Standing {
            peer: peer(2, 1),
            incarnation: 0,
            state: Liveness::Down,
        };
        let effects = nodes[1].merge(&[dead], true, 4 * SECOND).expect("merged");
        let next = peer(2, 1).renew().expect("another life");
        assert!(effects.news.contains(&News::Renamed(next)), "{effects:?}");
        assert_eq!(nodes[1].me(), next);
    }

    /// As many messages as a day has seconds would keep both nodes busy for minutes.
    #[test]
    fn a_node_whose_clock_was_set_back_returns_with_few_messages() {
        const NOW: u64 = 1_800_000_000;
        for ahead in [1, 8 * 3600, 2 * 24 * 3600, 50 * 365 * 24 * 3600] {
            let mut nodes = [alone(1, 1), alone(2, Peer::life_at(NOW + ahead))];
            join(&mut nodes, SECOND);
            nodes[1] = alone(2, Peer::life_at(NOW));
            let mut messages = 0;
            let effects = nodes[1]
                .join(peer(1, 0).address, 3 * SECOND)
                .expect("announced");
            let mut mail = effects.send;
            while let Some((to, message)) = mail.pop() {
                messages += 1;
                assert!(messages < 500, "{ahead} s: it does not end");
                let at = usize::from(nodes[1].me().address == to);
                let effects = nodes[at].receive(&message, 3 * SECOND);
                mail.extend(effects.expect("well-formed").send);
            }
            assert_eq!(nodes[0].members(), [nodes[1].me()], "{ahead} s");
            assert_eq!(nodes[1].members(), [peer(1, 1)], "{ahead} s");
        }
    }

    #[test]
    fn the_whole_is_taken_from_one_member() {
        let nodes = pair();
        let mut third = alone(3, 1);
        let effects = third
            .merge(&nodes[0].standings(), false, 5 * SECOND)
            .expect("merged");
        assert_eq!(third.members(), [peer(1, 1), peer(2, 1)]);
        assert_eq!(effects.news.len(), 2);
    }

    #[test]
    fn messages_that_no_member_sends_are_refused_and_change_nothing() {
        let mut nodes = pair();
        for message in [&b""[..], b"x", &[0xff; 1000], &[0; 1397]] {
            let _ = nodes[0].receive(message, 6 * SECOND);
        }
        assert!(nodes[0].receive(&[0xff; 1000], 6 * SECOND).is_err());
        assert_eq!(nodes[0].members(), [peer(2, 1)]);
    }
}
