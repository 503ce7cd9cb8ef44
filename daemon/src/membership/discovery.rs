//! Finds the nodes that are configured as peers and forms one cluster with them.
//!
//! Each node begins as a cluster of its own and asks its peers to let it in, which they do if both
//! have the same secret: then each has the other in its list, and lists that differ are exchanged
//! and merged by gossip. So no node has to be first, and the order of starts does not matter: a
//! peer is asked again as long as none of its addresses belongs to a living member. Names are
//! looked up again and again, some in each round.

mod addresses;
mod attempts;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use node::api::daemon::NO_PEER_EVENT;
use node::at_once;
use protocol::messages::hello::Id;
use sys::thread::lock;

use super::admission::{self, Asked, NewNode};
use super::members::Membership;
use super::shared_secret::SharedSecret;
use crate::network::wire::{self, Unreachable};
use crate::{Daemon, STACK_BYTES};
use addresses::Addresses;
use attempts::{Attempts, Outcome};

/// Peers that are asked at once.
const AT_ONCE: usize = 8;
/// Names that are looked up at once. A round lasts as long as the slowest takes.
const LOOKUPS: usize = 16;
/// Most addresses that are considered; a name may have any number of them.
const ADDRESSES_MAX: usize = crate::membership::members::MEMBERS_MAX;
/// Time from one round to the next while this node knows no other, and once it knows one.
const ALONE: Duration = Duration::from_secs(1);
const TOGETHER: Duration = Duration::from_secs(5);

/// Runs until the daemon ends.
pub(crate) fn run(daemon: &Arc<Daemon>, secret: &SharedSecret) {
    let mut attempts = Attempts::default();
    let mut addresses = Addresses::new(&daemon.config.peers, daemon.config.listen.port());
    let mut said = String::new();
    loop {
        let listed = addresses.all(ADDRESSES_MAX);
        let alive = alive(daemon);
        let mut is_alone = alive.is_empty();
        let due = {
            let now = daemon.began.elapsed();
            let mut random = lock(&daemon.random);
            attempts.due(&listed, &alive, AT_ONCE, now, &mut *random)
        };
        let mut refusals = addresses.failure().map(str::to_owned);
        let answers = at_once::map("discovery", STACK_BYTES, &due, |to| {
            ask(daemon, secret, *to)
        });
        for (address, asked) in due.into_iter().zip(answers) {
            let outcome = match asked.unwrap_or_else(|error| Err(error.into())) {
                Ok(Asked::Itself) => Outcome::Itself,
                Ok(Asked::Welcome(members)) => {
                    daemon.take_in(None, members);
                    is_alone = false;
                    Outcome::Met
                }
                Err(error) => {
                    tracing::debug!("peer {address}: {error:#}");
                    refusals = Some(format!("peer {address}: {error:#}"));
                    Outcome::Failed
                }
            };
            let is_new = attempts.done(address, outcome, is_alone, daemon.began.elapsed());
            if is_new && outcome == Outcome::Met {
                daemon.event(&format!(
                    "peer {address} has the same secret, and is of this cluster"
                ));
            }
        }
        // Log the reason once, and again when it changes.
        if let Some(why) = refusals.filter(|why| is_alone && *why != said) {
            daemon.event(&format!("{NO_PEER_EVENT}, peers are asked again: {why}"));
            said = why;
        }
        // Look names up after asking the known addresses: a look-up may take long.
        if !look_up(&mut addresses, daemon) {
            thread::sleep(if is_alone { ALONE } else { TOGETHER });
        }
    }
}

/// Looks up some names, at the same time. Returns whether any has other addresses than before.
fn look_up(addresses: &mut Addresses, daemon: &Daemon) -> bool {
    let due = addresses.due(LOOKUPS, daemon.began.elapsed());
    // A stack of the usual size: look-ups may run code of any system library.
    let found = at_once::map(
        "resolve-names",
        sys::thread::STACK_BYTES,
        &due,
        |(_, peer, port)| peer.resolve(*port),
    );
    let mut is_new = false;
    for ((number, ..), found) in due.iter().zip(found) {
        is_new |= addresses.found(*number, found.flatten(), daemon.began.elapsed());
    }
    is_new
}

/// Addresses of other members that live.
fn alive(daemon: &Daemon) -> HashSet<SocketAddr> {
    let alive: HashSet<_> = lock(&daemon.view).alive.iter().copied().collect();
    let members = lock(&daemon.members);
    let living = members
        .present()
        .filter(|member| alive.contains(&member.key.node_id()));
    living.filter_map(|member| member.address).collect()
}

fn ask(daemon: &Daemon, secret: &SharedSecret, address: SocketAddr) -> anyhow::Result<Asked> {
    // Also if it is none any more: others may have taken it for one that is gone.
    let own = lock(&daemon.members).entry(&daemon.me).cloned();
    let own = own.context("this node was never a member")?;
    ensure!(
        own.membership != Membership::Revoked,
        "the key of this node was revoked"
    );
    let leaves = daemon.leaves.load(Ordering::SeqCst);
    ensure!(!leaves, "this node leaves its cluster");
    let lane = match wire::connect(address, Id::Invitation(secret.id()), &secret.secret()) {
        Err(Unreachable::Unknown(_)) => {
            bail!("it has another secret, or none: copy the same file to all nodes")
        }
        connected => connected?,
    };
    admission::ask_to_join(
        lane,
        address,
        NewNode {
            name: &own.name,
            key: own.key,
            port: daemon.config.listen.port(),
            address: daemon.config.own_address(),
        },
    )
}
