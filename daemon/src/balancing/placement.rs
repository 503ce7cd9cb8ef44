//! Says what the nodes offer a job, and chooses where its command starts: the cluster's policy applied to this node's
//! knowledge.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use cluster::candidates::Rules;
use cluster::distance::Route;
use cluster::explanation::{Action, Decision};
use cluster::link::Links;
use cluster::link_table::SharedLinks;
use cluster::load::{Known, Load, NodeId};
use cluster::placement::{Start, place as decide};
use cluster::program::{Need, Program};
use cluster::random::Random;
use cluster::settings::Settings;
use cluster::slots::{Offer, Terms};
use nix::errno::Errno;
use nix::unistd::Pid;
use node::api::daemon::{Cores, Reply, StartContext};
use node::api::reason;
use sys::thread::lock;

use super::core_demand::{CoreDemand, Demand};
use super::measure;
use crate::Daemon;

/// CPU time in seconds from which a program counts fully: shorter ones are over before they could be in another's way.
const LONG_SECONDS: f64 = 0.1;
/// Most processes at home whose state is read for one decision. Further ones count as running.
const EXAMINED_MAX: usize = 256;

/// Settings of the policy as configured.
pub(crate) fn settings(daemon: &Daemon) -> Settings {
    Settings {
        leave_above: daemon.config.balance.leave_above,
        ..Settings::default()
    }
}

/// Returns the demand of this node's processes, without those that have ended.
pub(crate) fn demand(daemon: &Daemon) -> MutexGuard<'_, CoreDemand> {
    let mut demand = lock(&daemon.demand);
    let lives = |pid| nix::sys::signal::kill(Pid::from_raw(pid), None) != Err(Errno::ESRCH);
    demand.retain(lives, daemon.began.elapsed());
    demand
}

/// Other nodes that live, as the policy wants them: with this node's own processes there as they are now.
pub(crate) fn known(daemon: &Daemon) -> Vec<Known> {
    let view = lock(&daemon.view);
    let demand = demand(daemon);
    let (ours, now) = (demand.by_node(), daemon.began.elapsed());
    let alive = view.loads.iter().filter(|(id, _)| view.alive.contains(id));
    alive
        .map(|(id, (load, taken))| {
            let taken = now.saturating_sub(taken.elapsed());
            let (mut load, mut others) = (*load, demand.of_others(load, taken));
            if load.guests <= 1 && demand.was_on(*id) {
                // Its guests are ours, however many threads they and their runtime have had.
                others = others.min(load.runnable_own);
            }
            load.runnable = others + ours.get(id).map_or(0.0, |ours| *ours as f32);
            load.runnable_own = load.runnable_own.min(others);
            Known { load, taken }
        })
        .collect()
}

/// Returns the cores of this node, and of those that take its guests and are `allowed`.
pub(crate) fn cores(daemon: &Daemon, allowed: Option<&[NodeId]>) -> Cores {
    let Some(own) = lock(&daemon.view).own else {
        return Cores::alone();
    };
    // First, so that a host which joins meanwhile is not missed.
    let mut logins = match &daemon.purpose {
        crate::Purpose::SshHome(hosts) => hosts.logins(),
        _ => Default::default(),
    };
    let is_open = |load: &Load| {
        !own.closed
            && !load.closed
            && load.guests_max > 0
            && load.version == own.version
            && allowed.is_none_or(|allowed| allowed.contains(&load.node))
    };
    let known = known(daemon);
    let links = lock(&daemon.links).shared(known.iter().map(|known| known.load.node), &[]);
    // As the nodes have reported them: the job knows its own part better than the samples do.
    let loads = {
        let view = lock(&daemon.view);
        let hosts = known
            .iter()
            .filter_map(|known| Some(view.loads.get(&known.load.node)?.0));
        Vec::from_iter(hosts.filter(is_open).chain([Load {
            runnable: view.wanting.all as f32,
            ..own
        }]))
    };
    let offer = |load: Load| {
        Some((
            daemon.name_of(load.node)?,
            Offer {
                load,
                link: links.between(own.node, load.node),
            },
        ))
    };
    let offers: BTreeMap<_, _> = loads.into_iter().filter_map(offer).collect();
    logins.expected.retain(|name, _| !offers.contains_key(name));
    let hosts = offers
        .iter()
        .filter(|(_, offer)| offer.load.node != own.node);
    Cores {
        home: own.cores.into(),
        hosts: hosts
            .map(|(name, offer)| (name.clone(), offer.load.cores.into()))
            .collect(),
        offers,
        logins,
        unable: daemon.unable_nodes.by_name(daemon, allowed),
        spares_home: daemon.spares_home(),
        terms: Terms {
            may_move: daemon.config.balance.migrate,
            leave_above: daemon.config.balance.leave_above,
        },
    }
}

/// The links to these nodes, as this node's guests share them now.
pub(crate) fn links(daemon: &Daemon, known: &[Known]) -> SharedLinks {
    let demand = lock(&daemon.demand);
    let guests: Vec<_> = demand.all().map(|(_, of)| (of.node, of.traffic)).collect();
    drop(demand);
    lock(&daemon.links).shared(known.iter().map(|known| known.load.node), &guests)
}

/// Returns the demand of this node's jobs for its cores at this moment, without the program that starts.
fn at_home(daemon: &Daemon, context: &StartContext) -> f64 {
    let parent = context
        .pid
        .and_then(measure::runs_and_parent)
        .map(|(_, parent)| parent);
    let me = daemon.me.node_id();
    let here: Vec<(i32, Demand)> = {
        let demand = demand(daemon);
        let here = demand.all().filter(|(_, demand)| demand.node == me);
        here.map(|(pid, demand)| (pid, *demand)).collect()
    };
    let mut sum = 0.0;
    for (index, (pid, demand)) in here.into_iter().enumerate() {
        // A parent that has just forked mostly is about to wait.
        let is_passing = Some(pid) == context.pid || Some(pid) == parent && !demand.is_sampled;
        let runs =
            || index >= EXAMINED_MAX || measure::runs_and_parent(pid).is_some_and(|(runs, _)| runs);
        if !is_passing && runs() {
            sum += demand.cores;
        }
    }
    sum
}

/// Answers [`Request::Place`](node::api::daemon::Request::Place); the program may run on the nodes `allowed`, all if `None`.
pub(crate) fn place(
    daemon: &Daemon,
    executable: &str,
    arguments: &[String],
    allowed: Option<Arc<[NodeId]>>,
    context: &StartContext,
) -> Reply {
    let settings = settings(daemon);
    let program = Program::new(executable.as_bytes(), arguments);
    let need = lock(&daemon.learned).expect_or_guess(program, &settings);
    let known = known(daemon);
    let links = links(daemon, &known);
    let (own, wanting, nodes) = {
        let view = lock(&daemon.view);
        (view.own, view.wanting, view.alive.len() + 1)
    };
    let Some(own) = own else {
        return Reply::Place {
            node: None,
            why: "this node's load has not been measured yet".to_owned(),
        };
    };
    let at_home = at_home(daemon, context);
    // The measured load still shows those of our processes that have just ended.
    let measured = Load {
        runnable: wanting.all as f32,
        ..own
    };
    let others = demand(daemon).of_others(&measured, daemon.began.elapsed());
    let runnable = at_home as f32 + others;
    let home = Load {
        runnable,
        runnable_own: runnable - others.min(wanting.guests as f32),
        ..own
    };
    let start = Start {
        need: &need,
        rules: &Rules {
            allowed,
            ..Rules::default()
        },
        home: &home,
        lately: f64::from(own.runnable),
        known: &known,
        links: &links,
        nodes,
        now: daemon.began.elapsed(),
    };
    let decision = decide(&start, &settings, &mut *lock(&daemon.random));
    let place = match decision.action {
        Action::Stay => own.node,
        Action::Go(id) => id,
    };
    if let Some(pid) = context.pid.filter(|pid| *pid > 0) {
        let demand = Demand {
            node: place,
            cores: (need.seconds_on(&own) / LONG_SECONDS).min(1.0)
                * computing(&need, &own, place, &links),
            traffic: need.traffic,
            is_sampled: false,
            at: start.now,
        };
        lock(&daemon.demand).set(pid, demand);
    }
    // Its memory counts there until that node's next vector.
    if let Some((load, _)) = lock(&daemon.view).loads.get_mut(&place) {
        load.memory_free = load.memory_free.saturating_sub(need.memory);
    }
    let why = words(daemon, own.node, &decision);
    tracing::debug!("{executable} starts on node {place}: {why}");
    Reply::Place {
        node: (place != own.node).then(|| daemon.name_of(place)).flatten(),
        why,
    }
}

/// Returns the share of its time in which a process of `home` computes on `node`, rather than waits for home.
pub(crate) fn computing(need: &Need, home: &Load, node: NodeId, links: &SharedLinks) -> f64 {
    let waiting = || Route::new(links.between(home.node, node)).waiting(&need.traffic);
    match node == home.node {
        true => 1.0,
        // Traffic is counted for a second at reference speed, which takes longer on cores like home's if those are slow.
        false => 1.0 / (1.0 + waiting() * f64::from(home.speed)),
    }
}

/// Returns the reason of a decision about a process on node `here`, with its figures.
pub(crate) fn words(daemon: &Daemon, here: NodeId, decision: &Decision) -> String {
    let here = daemon.name_of(here).unwrap_or_else(|| here.to_string());
    reason::of(decision, &here)
}

/// A generator of random numbers that differ between daemons.
pub(crate) fn random() -> anyhow::Result<Random> {
    let mut seed = [0; 8];
    seed.copy_from_slice(&protocol::transport::key_bytes::random_bytes()?[..8]);
    Ok(Random::new(u64::from_le_bytes(seed)))
}
