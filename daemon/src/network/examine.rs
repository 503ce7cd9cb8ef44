//! Tests of the connections with other nodes for `mosctl doctor`: both directions, TCP and UDP.
//!
//! The asking node connects, which shows TCP to there, and asks the other one to connect back. Each
//! sends the other datagrams meanwhile, and waits for the other's.

use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use cluster::link::Measurement;
use node::api::daemon::Link;
use node::at_once;
use sys::thread::lock;

use super::peers;
use super::wire::{Answer, Question, Who};
use crate::membership::members::Member;
use crate::{Daemon, STACK_BYTES, unix_milliseconds};

/// Time for which datagrams are sent, and waited for.
const DATAGRAMS_FOR: Duration = Duration::from_millis(1500);
/// Interval at which a node looks whether one has come.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Nodes that are tested at once.
const AT_ONCE: usize = 32;

/// Tests the connections with all other nodes.
pub(crate) fn all(daemon: &Daemon) -> Vec<Link> {
    let mut links = Vec::new();
    for some in daemon.others().chunks(AT_ONCE) {
        let tested = at_once::map("examine", STACK_BYTES, some, |member| one(daemon, member));
        links.extend(tested.into_iter().flatten());
    }
    links
}

fn one(daemon: &Daemon, member: &Member) -> Link {
    let began = Instant::now();
    daemon.knock(member);
    let mut link = Link {
        node: member.name.clone(),
        address: member.address,
        tcp_to: Ok(()),
        tcp_from: None,
        udp_to: None,
        udp_from: false,
        clock_ahead_ms: None,
        version: None,
        measured: Measurement::default(),
    };
    match peers::who(daemon, member) {
        Ok((who, took)) => {
            let now_ms = unix_milliseconds() as i64;
            let then_ms = now_ms - took.as_millis() as i64 / 2;
            link.clock_ahead_ms = Some(who.clock_ms as i64 - then_ms);
            link.version = Some(who.version);
            lock(&daemon.links).add_round_trip(member.key.node_id(), took);
            match peers::ask(daemon, member, &Question::Reach) {
                Ok(Answer::Reached { tcp, udp }) => {
                    link.tcp_from = Some(tcp);
                    link.udp_to = Some(udp);
                }
                Ok(_) => {}
                Err(error) => tracing::debug!("node {}: {error:#}", member.name),
            }
        }
        Err(error) => link.tcp_to = Err(format!("{error:#}")),
    }
    link.udp_from = await_datagram(daemon, member, began);
    link.measured = lock(&daemon.links).measurement(member.key.node_id());
    link
}

/// The other end of [`one`].
pub(crate) fn reach(daemon: &Daemon, member: &Member) -> Answer {
    let began = Instant::now();
    daemon.knock(member);
    let tcp = peers::who(daemon, member).map(drop);
    Answer::Reached {
        tcp: tcp.map_err(|error| format!("{error:#}")),
        udp: await_datagram(daemon, member, began),
    }
}

/// Facts about this daemon.
pub(crate) fn who(daemon: &Daemon, asked_from: IpAddr) -> Who {
    Who {
        instance: daemon.instance,
        clock_ms: unix_milliseconds(),
        version: version(),
        asked_from: Some(asked_from),
        unable: daemon.unable.clone(),
    }
}

/// Version of this release, with those of its protocols.
pub fn version() -> String {
    format!("{} ({})", env!("CARGO_PKG_VERSION"), protocol::VERSION)
}

/// Whether a datagram of this member has come since then; waits for one.
fn await_datagram(daemon: &Daemon, member: &Member, since: Instant) -> bool {
    let id = member.key.node_id();
    let has_come = || {
        let view = lock(&daemon.view);
        view.datagrams.get(&id).is_some_and(|at| *at >= since)
    };
    while !has_come() {
        if since.elapsed() > 2 * DATAGRAMS_FOR {
            return false;
        }
        thread::sleep(LOOK_EVERY);
    }
    true
}

impl Daemon {
    /// Has datagrams sent to this member for a while.
    fn knock(&self, member: &Member) {
        let until = Instant::now() + DATAGRAMS_FOR;
        lock(&self.knocks).insert(member.key.node_id(), until);
    }
}
