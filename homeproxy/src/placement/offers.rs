//! Follows what the nodes offer the job, by asking the node daemon.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use cluster::link::Link;
use cluster::load::{Load, NodeId};
use cluster::slots::{Offer, Terms};
use node::api::daemon::{Client, Cores, Logins};
use node::api::job::{HOME_NODE, Kept};
use node::progress::Pace;
use node::resources::memory::Meter;
use sys::thread::SMALL_STACK_BYTES;

use super::ask_daemon::ANSWER_TIMEOUT;
use crate::accounting::obstacles::Obstacle;
use crate::hosts::logins;
use crate::inbox::Request;
use crate::job::Job;

/// Time between two questions, and the longest wait for an answer.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same while hosts are about to join.
const LOGIN_INTERVAL: Duration = Duration::from_millis(50);

/// Asks once, and has a thread go on with that. The command has not begun yet.
pub(crate) fn start(job: &Arc<Job>) {
    if job.setup.spares_home && job.setup.cluster.is_none() {
        return offer_private_cluster(job);
    }
    if !job.setup.best || job.setup.cluster.is_none() {
        return;
    }
    // Tools count the cores only once.
    let mut logins = ask(
        job,
        job.setup.jobs.as_ref().map_or(ANSWER_TIMEOUT, |_| INTERVAL),
    );
    let (job, mut warned, mut pace) = (Arc::clone(job), HashSet::new(), Pace::default());
    // Without a thread the offers stay as they are.
    let _ = sys::thread::spawn("offers", SMALL_STACK_BYTES, move || {
        job.hosts.demand.follow();
        loop {
            logins
                .failures
                .iter()
                .filter(|line| warned.insert(String::clone(line)))
                .for_each(|line| job.narrator.warn(line));
            if let Some(line) = logins
                .progress
                .filter(|_| job.setup.shows_progress && pace.advance(job.began.elapsed()))
            {
                job.narrator.show(line);
            }
            let is_needed = || logins.are_deferred && job.hosts.demand.is_raised();
            if !is_needed() {
                let is_joining = !logins.expected.is_empty() && !logins.are_deferred;
                std::thread::park_timeout(if is_joining { LOGIN_INTERVAL } else { INTERVAL });
            }
            if is_needed() && !logins::begin() {
                std::thread::sleep(INTERVAL);
            }
            logins = ask(&job, INTERVAL);
        }
    });
}

/// The nodes of a private cluster have no daemon. Each is this machine, so they add no cores to the job's number.
fn offer_private_cluster(job: &Job) {
    let (cores, memory) = (Cores::alone().home, Meter::of_machine(None).measure(&[]));
    let nodes = &job.hosts.nodes;
    let is_allowed = |node: &u32| {
        job.setup
            .allowed
            .as_ref()
            .is_none_or(|names| names.contains(&nodes.name(*node)))
    };
    let hosts = nodes
        .numbers()
        .filter(|node| *node != HOME_NODE)
        .filter(is_allowed);
    let offer = |node: u32| Offer {
        load: Load {
            cores: cores as u16,
            ..Load::idle(NodeId(node.into()), memory.free)
        },
        link: Link::LOOPBACK,
    };
    job.inbox.request(Request::Offers {
        cores: [(HOME_NODE, cores)].into(),
        expected: 0,
        offers: hosts.chain([HOME_NODE]).map(offer).collect(),
        terms: Terms {
            may_move: job.setup.kept == Kept::Free,
            ..Terms::default()
        },
    });
}

/// Passes the offers on to the tracer.
fn ask(job: &Job, timeout: Duration) -> Logins {
    let setup = &job.setup;
    let cores = Client::connect()
        .and_then(|daemon| {
            daemon
                .within(timeout)?
                .cores(setup.allowed.clone(), setup.confinement.is_some())
        })
        .ok();
    if let Some(cores) = &cores {
        for (node, why) in cores.unable.clone() {
            job.obstacles.add(Obstacle::Unable(node, why));
        }
        let numbered = |(name, offer): (&String, &Offer)| {
            let mut offer = *offer;
            offer.load.node = NodeId(job.hosts.nodes.find(name).ok()?.into());
            Some(offer)
        };
        let hosts = cores
            .hosts
            .iter()
            .filter_map(|(name, cores)| Some((job.hosts.nodes.find(name).ok()?, *cores)));
        job.inbox.request(Request::Offers {
            cores: hosts.chain([(HOME_NODE, cores.home)]).collect(),
            expected: cores
                .logins
                .expected
                .values()
                .copied()
                .fold(0, u32::saturating_add),
            offers: cores.offers.iter().filter_map(numbered).collect(),
            terms: Terms {
                may_move: cores.terms.may_move && setup.kept == Kept::Free,
                ..cores.terms
            },
        });
    }
    cores.map(|cores| cores.logins).unwrap_or_default()
}
