//! The scheduler's requests to the node daemon. Each waits for the answer, so none is for the tracer's thread while the job runs.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

use cluster::grants::{Answer, Claim};
use cluster::nodes::{Counts, Offer};
use node::api::daemon::{Client, Cores, Reply, Request};
use node::api::job_setup::Setup;
use node::api::scheduling::{self, Asker, Report};

use super::{node_id, number};
use crate::hosts::nodes::Nodes;

/// Longest wait for the daemon, and the same while the command waits.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_millis(100);

/// Identifies this job. Its pid may be another job's, too, in another namespace.
pub(super) static JOB: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));

/// Says which cores the job has `held`, and asks for its offers. If it `is_new`, they come with what earlier jobs have learned.
pub(super) fn ask(
    setup: &Setup,
    held: Option<(&Counts, &Nodes)>,
    is_new: bool,
    timeout: Duration,
) -> anyhow::Result<Cores> {
    let named = |(held, nodes): (&Counts, &Nodes)| {
        held.iter()
            .map(|(node, cores)| (nodes.name(number(node)), cores))
            .collect()
    };
    let asker = Asker {
        job: *JOB,
        cores: held.map(named),
        is_new,
    };
    let daemon = Client::connect()?.within(timeout)?;
    daemon.offers(
        setup.allowed.clone(),
        setup.confinement.is_some(),
        Some(asker),
    )
}

/// Returns the offers with the job's numbers for their nodes.
pub(super) fn numbered(cores: &Cores, nodes: &Nodes) -> Vec<Offer> {
    let numbered = |(name, offer): (&String, &Offer)| {
        let mut offer = *offer;
        offer.load.node = node_id(nodes.find(name).ok()?);
        Some(offer)
    };
    cores.offers.iter().filter_map(numbered).collect()
}

/// Asks for the `claims` of some processes, which rest on the offers of this `version`. A grant only keeps jobs out of each other's
/// way, so the job goes on without one if the daemon does not answer.
pub(super) fn claim(
    claims: &[(i32, Claim)],
    version: u64,
    nodes: &Nodes,
    timeout: Duration,
) -> Answer {
    let named = |(pid, claim): &(i32, Claim)| scheduling::Claim {
        pid: *pid,
        from: claim.from.map(|node| nodes.name(number(node))),
        to: nodes.name(number(claim.to)),
        cores: claim.cores,
        memory: claim.memory,
        charge: claim.charge,
    };
    let request = Request::Claim {
        job: *JOB,
        version,
        claims: claims.iter().map(named).collect(),
    };
    match Client::connect().and_then(|daemon| daemon.within(timeout)?.ask(&request)) {
        Ok(Reply::Claimed(answer)) => answer,
        other => {
            tracing::debug!("the node daemon has not answered a claim: {other:?}");
            Answer::Granted
        }
    }
}

/// Says what has happened. Without a daemon only events and experience are lost.
pub(super) fn report(report: Report) {
    let request = Request::Report { job: *JOB, report };
    if let Err(error) = Client::connect().and_then(|daemon| daemon.within(TIMEOUT)?.ask(&request)) {
        tracing::debug!("report to the node daemon: {error:#}");
    }
}
