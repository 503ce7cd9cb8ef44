//! The user's ssh hosts, which stand for a cluster where there is none.

use node::api::daemon::JOB_DAEMON;
use node::api::job_daemon::{Awaited, Held};
use node::api::ssh_login::Login;

use super::args::{Cli, Verb};

/// Logs in to them if the command is about all nodes. This process and its children use them as their cluster while the result lives.
pub(super) fn connect(cli: &Cli) -> anyhow::Result<Option<Held>> {
    let is_about_nodes = matches!(
        cli.command,
        Verb::Nodes { names: false }
            | Verb::Cores
            | Verb::Cache { .. }
            | Verb::There { .. }
            | Verb::Doctor
    );
    let hosts = match &cli.command {
        Verb::There { ssh, .. } if !ssh.is_empty() => ssh.clone(),
        _ if is_about_nodes && cli.config.is_none() => node::ssh_hosts::listed()?,
        _ => Vec::new(),
    };
    if hosts.is_empty() {
        return Ok(None);
    }
    let programs = std::env::current_exe()?.with_file_name("");
    let awaited = if matches!(cli.command, Verb::Cores) {
        Awaited::Reachable
    } else {
        Awaited::All
    };
    let login = Login {
        programs: &programs,
        hosts: &hosts,
        awaited,
        via: None,
        needs_guests: true,
        shows_progress: false,
    };
    let held = login.private()?;
    sys::exec::set_variables(&[(JOB_DAEMON, &held.name)]);
    if !matches!(cli.command, Verb::Doctor) {
        held.warnings
            .iter()
            .for_each(|warning| eprintln!("mosctl: {warning}"));
    }
    Ok(Some(held))
}
