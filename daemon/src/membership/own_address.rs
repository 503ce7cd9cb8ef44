//! The address of this node, when it has changed while the node was a member: by DHCP, say.

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use anyhow::Context;
use cluster::random::below;
use sys::thread::lock;

use crate::network::peers;
use crate::{Daemon, STACK_BYTES};

/// Asks another node where it sees this one, if none is heard and the address in the list of members may be
/// an old one.
pub(crate) fn check(daemon: &Arc<Daemon>) {
    let is_alone = lock(&daemon.view).alive.is_empty();
    if !is_alone || !may_be_old(daemon) {
        return;
    }
    let asking = Arc::clone(daemon);
    let started = sys::thread::spawn("own-address", STACK_BYTES, move || {
        if let Err(error) = renew(&asking) {
            tracing::debug!("ask for the own address: {error:#}");
        }
    });
    if let Err(error) = started {
        tracing::warn!("no thread to ask for the own address: {error}");
    }
}

/// Whether the list names an address that this machine does not have. It may be that of a router in front of
/// it, so only others know.
fn may_be_old(daemon: &Daemon) -> bool {
    let is_here = |address: IpAddr| UdpSocket::bind((address, 0)).is_ok();
    let listed = listed(daemon);
    daemon.config.own_address().is_none() && listed.is_some_and(|address| !is_here(address))
}

fn listed(daemon: &Daemon) -> Option<IpAddr> {
    Some(daemon.own_entry()?.address?.ip())
}

fn renew(daemon: &Daemon) -> anyhow::Result<()> {
    let others = daemon.others();
    let any = below(&mut *lock(&daemon.random), others.len());
    let member = others.get(any).context("there is no other node")?;
    let (who, _) = peers::who(daemon, member)?;
    let Some(seen) = who.asked_from.filter(|seen| listed(daemon) != Some(*seen)) else {
        return Ok(());
    };
    let address = (seen, daemon.config.listen.port()).into();
    daemon.change_member(&daemon.me, |me| me.address = Some(address))?;
    daemon.event(&format!("this node has another address now: {seen}"));
    // Others look for it at the former one, so none of them can ask for the list.
    peers::exchange(daemon, member)
}
