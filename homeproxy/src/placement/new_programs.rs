//! The node of a program that has just been executed under `--best`.

use std::sync::Arc;
use std::time::Duration;

use node::api::daemon::StartContext;
use sys::thread::lock;

use super::ask_daemon::{ask, context, program};
use super::prefetch;
use crate::hosts::Host;
use crate::job::Job;
use crate::launch;

/// Longest wait for the start of a node, for the first program of a job that goes there. A WAN needs most of it.
/// The job's other programs continue meanwhile, unless they fork or execute.
const START_TIMEOUT: Duration = Duration::from_millis(400);
/// Executables that are remembered for each host.
const EXECUTABLES_MAX: usize = 1024;

/// Node on which the program that process `pid` has executed runs best.
///
/// # Errors
/// The program runs at home, for this reason.
pub(crate) fn host(job: &Arc<Job>, pid: i32) -> Result<Arc<Host>, String> {
    if let Some(refusal) = job.hosts.refusal() {
        return Err(refusal.to_owned());
    }
    let (executable, arguments) = program(pid);
    let context = StartContext {
        pid: Some(pid),
        has_peers: job
            .parallelism
            .as_ref()
            .is_some_and(|all| all.has_peers(pid, &executable)),
        ..context(job, &executable)
    };
    let (name, why) = ask(&executable, arguments, &job.setup, context).map_err(|stays| {
        if let Some(node) = stays
            .prefetch
            .and_then(|name| job.hosts.nodes.find(&name).ok())
        {
            prefetch::start(job, node, &executable);
        }
        stays.why
    })?;
    let host = launch::ready_within(job, job.hosts.nodes.find(&name)?, START_TIMEOUT)?;
    job.narrator
        .say_of(pid, || format!("is placed on {name}: {why}"));
    let mut executables = lock(&host.executables);
    if executables.len() < EXECUTABLES_MAX {
        executables.entry(executable).or_insert(pid);
    }
    drop(executables);
    Ok(host)
}
