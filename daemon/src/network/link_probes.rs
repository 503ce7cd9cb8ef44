//! Probes of the throughput to another node and back: a short transfer, timed at its receiver.
//!
//! [`LinkTable`](cluster::link_table::LinkTable) says which link is due. Round-trip times come from echoes among the gossip.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster::link::Link;
use cluster::load::NodeId;
use protocol::{Kind, Receiver, Sender};
use sys::thread::lock;

use super::peers;
use super::wire::{self, Question};
use crate::membership::members::Member;
use crate::{Daemon, Purpose};

/// Interval at which one link may be probed.
const INTERVAL: Duration = Duration::from_millis(250);
/// Bytes of one frame, and the fewest and most frames of one direction.
const FRAME_BYTES: usize = 32 << 10;
const FRAMES_MIN: usize = 4;
const FRAMES_MAX: usize = 48;
/// Time after which no further frame is sent, on a slow link.
const SENDING_MAX: Duration = Duration::from_millis(500);
/// Longest time for a whole probe.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the daemon ends.
pub(crate) fn run(daemon: &Arc<Daemon>) {
    loop {
        drop(
            daemon
                .has_new_link
                .wait_timeout(lock(&daemon.links), INTERVAL),
        );
        daemon.unable_nodes.update(daemon);
        let (mut used, alive) = (used(daemon), lock(&daemon.view).alive.clone());
        let runtimes = lock(&daemon.runtimes).clone();
        used.extend(runtimes.iter().filter_map(|of| daemon.id_of(&of.home)));
        let due = lock(&daemon.links).next_probe(&used, &alive, daemon.began.elapsed());
        let member = due.and_then(|node| lock(&daemon.members).by_id(node).cloned());
        if let Some(member) = member {
            probe(daemon, &member);
        }
    }
}

/// Returns the other nodes on which processes of this node run.
pub(crate) fn used(daemon: &Daemon) -> Vec<NodeId> {
    let mut ledger = lock(&daemon.ledger);
    ledger.expire(daemon.began.elapsed());
    ledger
        .used()
        .filter(|node| *node != daemon.me.node_id())
        .collect()
}

/// Probes the link to `member`, and records its throughput. A failure leaves the earlier figures.
pub(crate) fn probe(daemon: &Daemon, member: &Member) {
    let measured = peers::connect(daemon, member).and_then(|lane| {
        wire::within(lane, TIMEOUT, |mut sender, mut receiver| {
            wire::send(&mut sender, &Question::Throughput)?;
            let inbound = receive(&mut receiver)?;
            send(&mut sender)?;
            Ok((wire::recv::<f64>(&mut receiver)?, inbound))
        })
    });
    let (node, (outbound, inbound)) = match measured {
        Ok(rates) => (member.key.node_id(), rates),
        Err(error) => return tracing::debug!("probe the link to {}: {error:#}", member.name),
    };
    lock(&daemon.links).add_probe(node, outbound, inbound);
    let round_trip = lock(&daemon.links).measurement(node).round_trip;
    if let (Purpose::SshHome(hosts), Some(round_trip)) = (&daemon.purpose, round_trip) {
        let link = Link {
            round_trip,
            outbound,
            inbound,
        };
        hosts.keep_link(&member.name, link);
    }
}

/// The other end of [`probe`].
pub(crate) fn answer(sender: &mut Sender, receiver: &mut Receiver) -> anyhow::Result<()> {
    send(sender)?;
    wire::send(sender, &receive(receiver)?)
}

/// Sends frames for a limited time; an empty one is the last.
fn send(sender: &mut Sender) -> anyhow::Result<()> {
    // Otherwise the socket would take all frames at once, and occupy a slow link for long.
    socket2::SockRef::from(&sender.stream()).set_tcp_notsent_lowat(FRAME_BYTES as u32)?;
    let began = Instant::now();
    for frame in 0..FRAMES_MAX {
        if frame >= FRAMES_MIN && began.elapsed() > SENDING_MAX {
            break;
        }
        sender.begin_sized(FRAME_BYTES);
        sender.send(Kind::FilePart, 0)?;
    }
    Ok(sender.send(Kind::FilePart, 0)?)
}

/// Receives those frames. Returns the throughput of the later ones in bytes a second: the first are slowed by TCP's slow start.
fn receive(receiver: &mut Receiver) -> anyhow::Result<f64> {
    let mut arrivals = Vec::new();
    while !receiver.recv()?.payload.is_empty() {
        arrivals.push(Instant::now());
        ensure!(arrivals.len() <= FRAMES_MAX, "too many frames");
    }
    ensure!(arrivals.len() >= FRAMES_MIN, "too few frames");
    let later = &arrivals[arrivals.len() / 3..];
    let seconds = (later[later.len() - 1] - later[0]).as_secs_f64();
    Ok(((later.len() - 1) * FRAME_BYTES) as f64 / seconds.max(1e-5))
}
