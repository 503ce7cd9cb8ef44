//! The user's ssh hosts, which stand for a cluster where there is none.

use std::io::IsTerminal;

use node::api::daemon::JOB_DAEMON;
use node::api::job_daemon::{Awaited, Held};
use node::api::ssh_login::Login;
use node::progress::Audience;

use super::args::{Cli, Verb};

/// Returns the hosts that a command is about: the `named` ones, or else the usual ones.
pub(super) fn hosts(cli: &Cli, named: &[String]) -> anyhow::Result<Vec<String>> {
    match named {
        [] if cli.config.is_none() => node::ssh_hosts::listed(),
        named => Ok(named.to_vec()),
    }
}

/// Logs in to them if the command is about all nodes. This process and its children use them as their cluster while the result lives.
pub(super) fn connect(cli: &Cli) -> anyhow::Result<Option<(Vec<String>, Held)>> {
    let hosts = match &cli.command {
        Verb::Setup { hosts: named } => hosts(cli, named)?,
        Verb::Nodes { names: false } | Verb::Cores | Verb::Doctor => hosts(cli, &[])?,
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
        audience: if std::io::stderr().is_terminal() {
            Audience::Terminal
        } else {
            Audience::Log
        },
    };
    let held = login.private()?;
    sys::exec::set_variables(&[(JOB_DAEMON, &held.name)]);
    if !matches!(cli.command, Verb::Doctor | Verb::Setup { .. }) {
        held.warnings
            .iter()
            .for_each(|warning| sys::say!("mosctl: {warning}"));
    }
    Ok(Some((hosts, held)))
}
