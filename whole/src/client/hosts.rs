//! Chooses the host, and finds the deputy of its container or starts one.

use std::io::ErrorKind;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use node::api::daemon::{Client, Status};
use node::api::job::HOME_NODE;
use node::api::job_daemon::{Awaited, Held};
use node::api::ssh_login::Login;
use node::linger;
use protocol::transport::key_bytes::{random_bytes, to_hex};

use super::Options;
use super::starting::Starting;
use crate::shared::job::Spec;
use crate::shared::local;
use crate::shared::requests::{self, Request};
use crate::shared::setup::{Intent, Route, Way};
use crate::shared::view::{self, View};

/// Most containers on one host that later jobs can find, each with another view of the files.
const NAMES: u32 = 8;

/// The host that the user asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// The usual host with the most idle cores.
    Usual,
    /// The one with the most idle cores among these ssh hosts.
    Ssh(Vec<String>),
    /// A member of the cluster, or one of the usual ssh hosts.
    Named(String),
    /// A private node with this number.
    Embedded(u32),
}

/// Returns a connection to a deputy for a `job`.
pub(super) fn connect(options: &Options, job: &Spec) -> anyhow::Result<UnixStream> {
    let over_ssh = |hosts: &[String]| match existing(options, hosts, "ssh")? {
        Some(deputy) => Ok(deputy),
        None => log_in(options, job, hosts),
    };
    match &options.wanted {
        Wanted::Ssh(hosts) => over_ssh(hosts),
        Wanted::Embedded(node) => {
            let route = Route {
                way: Way::Embedded,
                home: HOME_NODE.to_string(),
                cluster: None,
                timeout_s: None,
            };
            let host = node.to_string();
            existing(options, std::slice::from_ref(&host), "embedded")?.map_or_else(
                || start_or_join(options, job, &host, "embedded", || Ok((route, None))),
                Ok,
            )
        }
        Wanted::Named(name) if node::ssh_hosts::listed()?.contains(name) => {
            over_ssh(std::slice::from_ref(name))
        }
        Wanted::Named(name) => {
            let status = Client::connect()
                .and_then(Client::status)
                .with_context(|| {
                    format!("run on node {name} (--ssh {name} reaches it through ssh)")
                })?;
            ensure!(
                *name != status.name,
                "{name} is this machine: leave --whole out, or name another node"
            );
            let names = Vec::from_iter(status.nodes.iter().map(|node| node.name.as_str()));
            ensure!(
                names.contains(&name.as_str()),
                "there is no node {name}; nodes: {}",
                names.join(", ")
            );
            let drains = status
                .nodes
                .iter()
                .any(|node| node.name == *name && node.state() == "drains");
            ensure!(
                !drains,
                "--whole on {name}: it is drained (`mosctl undrain` there ends that)"
            );
            on_members(options, job, &status, std::slice::from_ref(name))
        }
        Wanted::Usual => match &node::ssh_hosts::listed()?[..] {
            [] => {
                let status = Client::connect()
                    .and_then(Client::status)
                    .ok()
                    .filter(|status| !status.idlest_first().is_empty());
                let status = status.context("--whole needs a host: name one with --ssh HOST or in HOMENODE_SSH_HOSTS, or see `mosctl doctor` if there is a cluster")?;
                on_members(options, job, &status, &status.idlest_first())
            }
            hosts => over_ssh(hosts),
        },
    }
}

fn route(options: &Options, status: &Status, way: Way) -> Route {
    let own = status.nodes.iter().find(|node| node.name == status.name);
    Route {
        way,
        home: status.name.clone(),
        cluster: own.map(|own| own.key.clone()),
        timeout_s: options.timeout_s.or(status.host_timeout_s),
    }
}

fn on_members(
    options: &Options,
    job: &Spec,
    status: &Status,
    hosts: &[String],
) -> anyhow::Result<UnixStream> {
    match existing(options, hosts, "cluster")? {
        Some(deputy) => Ok(deputy),
        None => first_that_serves(hosts, |host| {
            start_or_join(options, job, host, "cluster", || {
                Ok((route(options, status, Way::Cluster), None))
            })
        }),
    }
}

fn log_in(options: &Options, job: &Spec, hosts: &[String]) -> anyhow::Result<UnixStream> {
    let log_in = || {
        linger::leave_removable_directory();
        let login = Login {
            programs: &options.programs,
            hosts,
            awaited: Awaited::Named,
            shows_progress: options.shows_progress,
        };
        // The deputy holds it for as long as the container lingers.
        let held = login.shared(Duration::ZERO)?;
        held.warnings
            .iter()
            .for_each(|warning| eprintln!("mosexec: {warning}"));
        let status = Client::of_job(Some(&held.name))?.status()?;
        anyhow::Ok((held, status))
    };
    if let [host] = hosts {
        // Jobs that start at once log in once.
        return start_or_join(options, job, host, "ssh", || {
            log_in().map(|(held, status)| {
                (
                    route(options, &status, Way::Ssh(held.name.clone())),
                    Some(held),
                )
            })
        });
    }
    let (held, status) = log_in()?;
    first_that_serves(&status.idlest_first(), |host| {
        start_or_join(options, job, host, "ssh", || {
            Ok((route(options, &status, Way::Ssh(held.name.clone())), None))
        })
    })
}

fn first_that_serves(
    hosts: &[String],
    start: impl Fn(&str) -> anyhow::Result<UnixStream>,
) -> anyhow::Result<UnixStream> {
    let mut refusals = Vec::new();
    for host in hosts {
        match start(host) {
            Ok(deputy) => return Ok(deputy),
            Err(error) => refusals.push(format!("{error:#}")),
        }
    }
    ensure!(
        !refusals.is_empty(),
        "no host takes guests: see `mosctl doctor`"
    );
    bail!(refusals.join("\nmosexec: "))
}

/// Returns the names that the socket for a host may have. Jobs share a container only if they run the same programs with the same rights.
fn names(options: &Options, host: &str, way: &str) -> anyhow::Result<Vec<String>> {
    // A grant belongs to a file, not to its name. The devices are the container's own.
    let grants = options.confined.as_ref().map(|confined| {
        let of_files = confined
            .grants
            .iter()
            .map(|(path, right)| (Path::new(path), right));
        let of_files = of_files.filter(|(path, _)| !path.starts_with("/dev"));
        let inodes = of_files.map(|(path, right)| (linger::inode(path), right));
        (Vec::from_iter(inodes), confined.net, std::env::temp_dir())
    });
    let surroundings = linger::surroundings(&options.programs)?;
    let all = format!("{:?}", (host, way, surroundings, grants, options.timeout_s));
    let digest = blake3::hash(all.as_bytes()).to_hex();
    Ok((0..NAMES)
        .map(|number| format!("{}-{number}", &digest[..32]))
        .collect())
}

/// Connects to a deputy that sees the files as this process does. One that is starting answers when it is ready.
fn join(name: &str) -> Option<UnixStream> {
    let deputy = requests::connect(name).ok()?;
    local::send(&deputy, &Request::View, &[]).ok()?;
    local::receive::<View>(&deputy)
        .ok()?
        .0
        .is_like(&View::own(
            view::open_shared_memory()
                .as_ref()
                .and_then(view::device_of),
        ))
        .then_some(deputy)
}

/// Connects to a container that lingers on one of the `hosts`. Its warm caches are worth more than another host's idle cores.
fn existing(options: &Options, hosts: &[String], way: &str) -> anyhow::Result<Option<UnixStream>> {
    let names = hosts
        .iter()
        .map(|host| names(options, host, way))
        .collect::<anyhow::Result<Vec<_>>>()?;
    Ok(names.iter().flatten().find_map(|name| join(name)))
}

/// Starts a deputy with the route that `prepare` returns, unless another job has just done so.
fn start_or_join(
    options: &Options,
    job: &Spec,
    host: &str,
    way: &str,
    prepare: impl FnOnce() -> anyhow::Result<(Route, Option<Held>)>,
) -> anyhow::Result<UnixStream> {
    // Other users can see the usual names, and take them.
    let unique = to_hex(&random_bytes()?);
    for name in names(options, host, way)?.iter().chain([&unique]) {
        let listener = match UnixListener::bind_addr(&requests::address(name)?) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => match join(name) {
                Some(deputy) => return Ok(deputy),
                None => continue,
            },
            bound => bound.context("make the socket of the deputy")?,
        };
        let deputy = requests::connect(name).context("connect to the socket of the deputy")?;
        let intent = Intent {
            programs: options.programs.clone(),
            host: host.to_owned(),
            confined: options.confined.clone(),
            first_job: Box::new(job.clone()),
        };
        let of_host = |error| anyhow!("--whole on {host}: {error:#}");
        let starting = Starting::new(&intent, listener).map_err(of_host)?;
        let prepared = prepare();
        let started = starting.finish(prepared.as_ref().ok().map(|(route, _)| route));
        prepared.and(started.map_err(of_host))?;
        return Ok(deputy);
    }
    bail!("all names for the socket of the deputy are taken")
}
