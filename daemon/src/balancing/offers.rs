//! What the nodes offer a job, by this node's knowledge.

use std::collections::BTreeMap;

use cluster::grants::Job;
use cluster::link::Links;
use cluster::load::{Known, Load, NodeId};
use cluster::nodes::{Counts, Terms};
use node::api::daemon::Cores;
use node::api::scheduling::Asker;
use sys::thread::lock;

use super::grants::sane;
use crate::Daemon;

/// Most programs of which a new job is told. It reads them before its command starts.
const LESSONS_MAX: usize = 256;

/// The other nodes that live.
pub(crate) fn known(daemon: &Daemon) -> Vec<Known> {
    let (view, now) = (lock(&daemon.view), daemon.began.elapsed());
    let alive = view.loads.iter().filter(|(id, _)| view.alive.contains(id));
    let known = alive.map(|(_, (load, taken))| Known {
        load: *load,
        taken: now.saturating_sub(taken.elapsed()),
    });
    known.collect()
}

/// This node, with the demand for its cores that has lasted; `None`: it has not been measured yet.
pub(crate) fn own(daemon: &Daemon) -> Option<Known> {
    let view = lock(&daemon.view);
    let load = Load {
        runnable: view.wanting.all as f32,
        runnable_own: (view.wanting.all - view.wanting.guests).max(0.0) as f32,
        ..view.own?
    };
    Some(Known {
        load,
        taken: daemon.began.elapsed(),
    })
}

/// Takes in what the `asker` holds, and returns its offers.
pub(crate) fn to_job(
    daemon: &Daemon,
    user: u32,
    asker: &Asker,
    allowed: Option<&[NodeId]>,
) -> Cores {
    let job = (user, asker.job);
    if let Some(cores) = &asker.cores {
        let numbered = |(name, cores): (&String, &f64)| Some((daemon.id_of(name)?, sane(*cores)));
        let cores = Counts::of(cores.iter().filter_map(numbered));
        lock(&daemon.ledger).hold(job, cores, daemon.began.elapsed());
    }
    let count = if asker.is_new { LESSONS_MAX } else { 0 };
    let speed = own(daemon).map_or(1.0, |own| own.load.speed.into());
    let learned = (count > 0).then(|| lock(&daemon.learned).latest(count, speed));
    Cores {
        learned: learned.unwrap_or_default(),
        ..cores(daemon, Some(job), allowed)
    }
}

/// Returns the cores of this node, and of those that take its guests and are `allowed`.
pub(crate) fn cores(daemon: &Daemon, job: Option<Job>, allowed: Option<&[NodeId]>) -> Cores {
    let Some(own) = own(daemon) else {
        return Cores::alone();
    };
    // First, so that a host which joins meanwhile is not missed.
    let mut logins = match &daemon.purpose {
        crate::Purpose::SshHome(hosts) => hosts.logins(),
        _ => Default::default(),
    };
    let mut nodes = known(daemon);
    nodes.retain(|Known { load, .. }| {
        !own.load.closed
            && !load.closed
            && load.guests_max > 0
            && load.version == own.load.version
            && allowed.is_none_or(|allowed| allowed.contains(&load.node))
    });
    let (home, links) = (
        own.load.node,
        lock(&daemon.links).to(nodes.iter().map(|it| it.load.node)),
    );
    nodes.push(own);
    let (offers, version) = {
        let mut ledger = lock(&daemon.ledger);
        ledger.expire(own.taken);
        let offer = |it: &Known| ledger.offer(job, it, links.between(home, it.load.node));
        (Vec::from_iter(nodes.iter().map(offer)), ledger.version())
    };
    let named = offers
        .into_iter()
        .filter_map(|it| Some((daemon.name_of(it.load.node)?, it)));
    let offers = BTreeMap::from_iter(named);
    logins.expected.retain(|name, _| !offers.contains_key(name));
    let hosts = offers.iter().filter(|(_, offer)| offer.load.node != home);
    Cores {
        home: own.load.cores.into(),
        hosts: hosts
            .map(|(name, offer)| (name.clone(), offer.load.cores.into()))
            .collect(),
        offers,
        version,
        learned: Vec::new(),
        logins,
        unable: daemon.unable_nodes.by_name(daemon, allowed),
        spares_home: daemon.spares_home(),
        terms: Terms {
            may_move: daemon.config.balance.migrate,
            leave_above: daemon.config.balance.leave_above,
        },
    }
}
