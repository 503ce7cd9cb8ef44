//! The host for a checkpoint that has data in registers which home's processor lacks.

use std::sync::Arc;

use anyhow::Context;
use image::checkpoint::schema::Checkpoint;
use image::process_state::extended_registers::check_threads;
use node::api::daemon::Client;
use node::api::job::{HOME_NODE, Kept};
use sys::processor::Component;

use crate::hosts::processor::registers_at_home;
use crate::hosts::{Host, logins};
use crate::job::Job;
use crate::launch;

/// Starts a host that has those registers. `None`: home has all.
///
/// # Errors
/// The job has no such host.
pub(super) fn find(checkpoint: &Checkpoint, job: &Arc<Job>) -> anyhow::Result<Option<Arc<Host>>> {
    let check = |there: &[Component]| {
        checkpoint
            .processes
            .iter()
            .try_for_each(|of| check_threads(&of.image.threads, there))
    };
    let Err(which) = check(registers_at_home()) else {
        return Ok(None);
    };
    let mut hosts = nodes(job)
        .into_iter()
        .filter_map(|node| launch::reach(job, node).ok());
    let found = hosts.find(|host| check(host.registers()).is_ok());
    found.map(Some).with_context(|| {
        format!("it has data in {which}, which neither this processor nor a host of the job has: name a host that has them, with --ssh or --on")
    })
}

/// Returns the nodes that the job may use, beginning with the one that its user has named.
fn nodes(job: &Job) -> Vec<u32> {
    let (setup, nodes) = (&job.setup, &job.hosts.nodes);
    let mut all = Vec::from_iter(nodes.numbers());
    if setup.cluster.is_some() {
        logins::await_while(|logins| !logins.expected.is_empty());
        let members = Client::connect()
            .and_then(Client::status)
            .into_iter()
            .flat_map(|of| of.nodes);
        all = members
            .filter(|of| of.alive)
            .filter_map(|of| nodes.find(&of.name).ok())
            .collect();
    }
    all.retain(|node| {
        setup
            .allowed
            .as_ref()
            .is_none_or(|names| names.contains(&nodes.name(*node)))
    });
    all.insert(0, setup.node);
    all.retain(|node| *node != HOME_NODE && setup.kept != Kept::Home);
    all
}
