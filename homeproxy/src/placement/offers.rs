//! Follows what the nodes offer the job, by asking the node daemon.

use std::sync::Arc;
use std::time::Duration;

use cluster::load::NodeId;
use cluster::slots::{Offer, Terms};
use node::api::daemon::Client;
use node::api::job::{HOME_NODE, Kept};
use sys::thread::SMALL_STACK_BYTES;

use super::ask_daemon::ANSWER_TIMEOUT;
use crate::job::Job;
use crate::process::inbox::Order;

/// Time between two questions, and the longest wait for an answer.
const INTERVAL: Duration = Duration::from_secs(1);

/// Asks once, and has a thread go on with that. The command has not begun yet.
pub(crate) fn start(job: &Arc<Job>) {
    if !job.setup.best || job.setup.cluster.is_none() {
        return;
    }
    // Tools count the cores only once.
    ask(
        job,
        job.setup.jobs.as_ref().map_or(ANSWER_TIMEOUT, |_| INTERVAL),
    );
    let job = Arc::clone(job);
    // Without a thread the offers stay as they are.
    let _ = sys::thread::spawn("offers", SMALL_STACK_BYTES, move || {
        loop {
            std::thread::sleep(INTERVAL);
            ask(&job, INTERVAL);
        }
    });
}

fn ask(job: &Job, timeout: Duration) {
    let setup = &job.setup;
    let cores = Client::connect()
        .and_then(|daemon| {
            daemon
                .within(timeout)?
                .cores(setup.allowed.clone(), setup.confinement.is_some())
        })
        .ok();
    if let Some(cores) = &cores {
        let numbered = |(name, offer): (&String, &Offer)| {
            let mut offer = *offer;
            offer.load.node = NodeId(job.hosts.nodes.find(name).ok()?.into());
            Some(offer)
        };
        let hosts = cores
            .hosts
            .iter()
            .filter_map(|(name, cores)| Some((job.hosts.nodes.find(name).ok()?, *cores)));
        job.inbox.order(Order::Offers {
            cores: hosts.chain([(HOME_NODE, cores.home)]).collect(),
            offers: cores.offers.iter().filter_map(numbered).collect(),
            terms: Terms {
                may_move: cores.terms.may_move && setup.kept == Kept::Free,
                ..cores.terms
            },
        });
    }
}
