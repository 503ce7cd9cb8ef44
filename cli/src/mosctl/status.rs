//! `mosctl status`: all that the user has on other machines; and `mosctl clean`, which frees ssh hosts.

use std::collections::BTreeSet;

use anyhow::ensure;
use node::api::daemon::Status;
use node::api::job::{Listing, shown};
use node::progress::size;
use serde::Serialize;
use whole::Container;

use super::args::Cli;
use super::kept::{self, Host, Kept, Unwanted};
use super::{containers, show};
use crate::detached;
use crate::output::{print, print_json};
use crate::table::of_texts;

const NO_HOSTS: &str = "you have no usual ssh hosts: name a host behind this command, or add one by `mosctl setup HOST`";

#[derive(Serialize)]
struct Overview {
    #[serde(flatten)]
    node: Option<Status>,
    hosts: Vec<Host>,
    containers: Vec<Container>,
    jobs: Vec<Job>,
    detached: Vec<detached::Job>,
}

#[derive(Serialize)]
struct Job {
    /// That of its mosexec, or of its first process.
    pid: i32,
    hosts: BTreeSet<String>,
    command: String,
}

fn jobs(containers: &[Container]) -> anyhow::Result<Vec<Job>> {
    let ordinary = |listing: Listing| {
        let all = listing.stand_ins.is_none().then_some(listing.processes)?;
        let first = all
            .iter()
            .min_by_key(|process| (process.began, process.pid))?;
        Some(Job {
            pid: first.pid,
            hosts: all.iter().map(|process| process.host.clone()).collect(),
            command: first.command.clone(),
        })
    };
    let whole = containers.iter().flat_map(|container| {
        container.work.commands.iter().filter_map(|pid| {
            let words = procfs::process::Process::new(*pid).ok()?.cmdline().ok()?;
            Some(Job {
                pid: *pid,
                hosts: [container.description.host.clone()].into(),
                command: words.join(" "),
            })
        })
    });
    let (listings, _) = crate::processes::listings()?;
    Ok(whole
        .chain(listings.into_iter().filter_map(ordinary))
        .collect())
}

/// Returns the usual ssh hosts, and those that have a container or a detached job.
fn used_hosts() -> anyhow::Result<Vec<String>> {
    let of_containers = whole::containers()?
        .into_iter()
        .filter(|it| it.work.is_over_ssh);
    let of_jobs = whole::detached_jobs()
        .into_iter()
        .filter(|(job, _)| !job.is_embedded);
    let mut all = BTreeSet::from_iter(node::ssh_hosts::listed()?);
    all.extend(
        of_containers
            .map(|it| it.description.host)
            .chain(of_jobs.map(|(job, _)| job.host)),
    );
    Ok(Vec::from_iter(all))
}

fn section<const N: usize>(
    titles: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Option<String> {
    let mut rows = rows.peekable();
    rows.peek().is_some().then(|| of_texts(titles, rows))
}

fn kept_table(hosts: &[Host]) -> Option<String> {
    let row = |(host, kept): (&Host, &Kept)| {
        let name = &host.name;
        let (what, more) = match kept.kind.as_str() {
            "programs" => ("Homenode's programs", kept.directory.display().to_string()),
            "cache" => ("cache of your files", kept.directory.display().to_string()),
            "lasting" => ("lasting directory", format!("for {}", kept.path)),
            "saved" => (
                "saved changes",
                format!("`mosexec --fetch --ssh {name}` brings them"),
            ),
            "output" => (
                "detached job",
                "its output, until --attach collects it".to_owned(),
            ),
            _ => return None,
        };
        Some([
            name.clone(),
            what.to_owned(),
            kept.bytes.map_or("?".to_owned(), size),
            more,
        ])
    };
    let all = hosts
        .iter()
        .flat_map(|host| host.kept.iter().map(move |kept| (host, kept)));
    section(["HOST", "KEEPS", "SIZE", ""], all.filter_map(row))
}

/// Shows this `node`, if it has a daemon, and the user's ssh hosts or the `named` ones.
pub(super) fn run(cli: &Cli, node: anyhow::Result<Status>, named: &[String]) -> anyhow::Result<()> {
    let hosts = match named {
        [] if cli.config.is_none() => used_hosts()?,
        named => named.to_vec(),
    };
    let (containers, detached) = (whole::containers()?, detached::find());
    let is_idle = hosts.is_empty() && containers.is_empty() && detached.is_empty();
    let node = match node {
        Err(error) if cli.config.is_some() => return Err(error),
        Err(error) if is_idle => anyhow::bail!("{NO_HOSTS}\nmosctl: {error:#}"),
        node => node.ok(),
    };
    let all = Overview {
        node,
        hosts: kept::of_hosts(&hosts, Unwanted::default()),
        jobs: jobs(&containers)?,
        containers,
        detached,
    };
    if cli.json {
        return print_json(&all);
    }
    let host = |host: &Host| {
        let state = host
            .failure
            .as_ref()
            .map_or("up".to_owned(), |why| format!("fails: {why}"));
        let figures = [
            host.cores.map(|it| it.to_string()),
            host.load.map(|it| format!("{it:.2}")),
            host.free_bytes.map(size),
        ];
        let [cores, load, free] = figures.map(|figure| figure.unwrap_or("-".to_owned()));
        [host.name.clone(), cores, load, free, state]
    };
    let job = |job: &Job| {
        [
            job.pid.to_string(),
            Vec::from_iter(job.hosts.iter().cloned()).join(","),
            shown(&job.command),
        ]
    };
    let sections = [
        all.node.as_ref().map(show::node),
        section(
            ["HOST", "CORES", "LOAD", "FREE DISK", "STATE"],
            all.hosts.iter().map(host),
        ),
        (!all.containers.is_empty())
            .then(|| format!("containers:\n{}", containers::table(&all.containers))),
        section(["JOB", "HOSTS", "COMMAND"], all.jobs.iter().map(job)),
        (!all.detached.is_empty())
            .then(|| format!("detached jobs:\n{}", detached::table(&all.detached))),
        kept_table(&all.hosts),
    ];
    print(Vec::from_iter(sections.into_iter().flatten()).join("\n"))
}

/// Frees the user's ssh hosts, or the `named` ones. `lasting` directories and `saved` changes go on request.
pub(super) fn clean(cli: &Cli, named: &[String], lasting: bool, saved: bool) -> anyhow::Result<()> {
    let hosts = if named.is_empty() {
        used_hosts()?
    } else {
        named.to_vec()
    };
    ensure!(
        !hosts.is_empty(),
        "{NO_HOSTS}. In a cluster, `mosctl cache --clear` frees a node"
    );
    let mut containers = whole::containers()?;
    containers.retain(|it| it.work.is_over_ssh && hosts.contains(&it.description.host));
    if let Some(busy) = containers
        .iter()
        .map(|it| &it.description)
        .find(|it| it.ends_in_s.is_none())
    {
        anyhow::bail!(
            "a container on {} has processes: wait for them, or kill them by `mosctl containers --end {}`",
            busy.host,
            busy.deputy
        );
    }
    containers.iter().for_each(Container::end);
    hosts
        .iter()
        .for_each(|host| node::api::ssh_login::dismiss(host));
    let kinds = [
        ("programs", true),
        ("cache", true),
        ("lasting", lasting),
        ("saved", saved),
    ];
    let kinds = Vec::from_iter(
        kinds
            .into_iter()
            .filter_map(|(kind, goes)| goes.then_some(kind)),
    );
    let cleaned = kept::of_hosts(&hosts, Unwanted(&kinds, &[]));
    match kept_table(&cleaned) {
        _ if cli.json => print_json(&cleaned)?,
        Some(table) => print(format!(
            "This is left; --lasting and --saved remove more:\n{table}"
        ))?,
        None if kept::check(&cleaned).is_ok() => print(format!(
            "Nothing of Homenode is left on {}.\n",
            hosts.join(", ")
        ))?,
        None => {}
    }
    kept::check(&cleaned)
}
