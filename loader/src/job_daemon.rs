//! The cluster that a job makes for itself, of the nodes of a Slurm job or of hosts with ssh: its daemon is started here.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use node::api::job_daemon::{Awaited, Held, hold, start};
use node::api::slurm;
use node::api::ssh_login::Login;

use crate::args::Args;
use crate::proxy::programs;

/// Attempts to find a daemon that does not end at that moment.
const ATTEMPTS: u32 = 20;

/// Makes or joins the job's own cluster, if the user asks for one. It lasts until the result is dropped.
pub(crate) fn join(args: &Args) -> anyhow::Result<Option<Held>> {
    if args.slurm {
        return of_slurm(&programs()?).map(Some);
    }
    let (awaited, hosts) = match (args.ssh.as_slice(), args.named_host()) {
        ([], Some(name)) => {
            let mut hosts = listed_hosts();
            if !hosts.contains(name) {
                return Ok(None);
            }
            hosts.sort_by_key(|host| host != name);
            (Awaited::First, hosts)
        }
        ([], None) if args.seeks_nodes() && args.can_start_alone() => {
            (Awaited::Unknown, listed_hosts())
        }
        ([], None) if args.seeks_nodes() => (Awaited::Reachable, listed_hosts()),
        (hosts, _) => (Awaited::Named, hosts.to_vec()),
    };
    if hosts.is_empty() {
        return Ok(None);
    }
    let login = Login {
        programs: &programs()?,
        hosts: &hosts,
        awaited,
        via: None,
        needs_guests: true,
        audience: args.audience(),
    };
    let held = match args.jobs {
        Some(_) => login.shared(args.linger())?,
        None => login.private()?,
    };
    held.warnings
        .iter()
        .for_each(|warning| sys::say!("mosexec: {warning}"));
    Ok(Some(held))
}

/// A list that cannot be read is like one whose hosts fail: the job does without.
fn listed_hosts() -> Vec<String> {
    node::ssh_hosts::listed()
        .inspect_err(|error| sys::say!("mosexec: no ssh host is used: {error:#}"))
        .unwrap_or_default()
}

fn of_slurm(programs: &Path) -> anyhow::Result<Held> {
    let job = slurm::job().context(
        "--slurm is for jobs of Slurm, and SLURM_JOB_ID is not set: call it in a script for sbatch, or in \
         the shell of salloc",
    )?;
    ensure!(
        std::env::var_os("HOMENODE_SOCKET").is_none(),
        "--slurm makes a cluster of its own, but HOMENODE_SOCKET names the daemon of another: unset it"
    );
    for _ in 0..ATTEMPTS {
        if let Some(held) = hold(&job.socket)? {
            return Ok(held);
        }
        start(programs, &["--slurm-job=home"])?;
    }
    bail!("the node daemon of this Slurm job ends again and again")
}
