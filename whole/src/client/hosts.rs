//! Chooses the host, and finds the deputy of its container or starts one.

use std::collections::BTreeMap;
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
use super::room::Room;
use super::starting::Starting;
use crate::shared::job::Spec;
use crate::shared::requests::{self, Request, Use};
use crate::shared::setup::{Access, Intent, Way};
use crate::shared::view::{self, View};
use crate::shared::{detached, local};

/// Most containers on one host that later jobs can find, each with another view of the files.
const NAMES: u32 = 8;
/// How long logins that have only compared hosts wait for the next job of a sweep.
const CHOICES_WITHIN: Duration = Duration::from_secs(3);

/// The host that the user asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// The usual host with the most idle cores.
    Usual,
    /// The one with the most idle cores among these ssh hosts.
    Ssh(Vec<String>),
    /// A member of the cluster, or one of the usual ssh hosts.
    Named(String),
    /// A host that home's daemon has reached already, or the daemon with this name.
    Reached(String, Option<String>),
    /// A private node with this number.
    Embedded(u32),
}

/// A connection to a deputy, and the most jobs with which its container is still the right choice.
type Choice = (UnixStream, u32);

/// Returns a deputy for a `job`.
pub(super) fn connect(options: &Options, job: &Spec) -> anyhow::Result<Choice> {
    let over_ssh = |hosts: &[String]| match hosts {
        [host] => on_host(options, job, (host, "ssh"), || {
            let (held, status) = log_in(options, hosts)?;
            Ok((
                access(options, &status, Way::Ssh(held.name.clone())),
                Some(held),
            ))
        }),
        _ => among(options, job, (hosts, "ssh"), || {
            let (held, status) = log_in(options, hosts)?;
            Ok((Way::Ssh(held.name.clone()), status, Some(held)))
        }),
    };
    match &options.wanted {
        Wanted::Ssh(hosts) => over_ssh(hosts),
        Wanted::Reached(host, daemon) => {
            let (way, kind) = daemon
                .clone()
                .map_or((Way::Cluster, "cluster"), |name| (Way::Ssh(name), "ssh"));
            on_host(options, job, (host, kind), || {
                Ok((
                    access(options, &Client::of_job(way.daemon())?.status()?, way),
                    None,
                ))
            })
        }
        Wanted::Embedded(node) => {
            let access = Access {
                way: Way::Embedded,
                home: HOME_NODE.to_string(),
                cluster: None,
                timeout_s: options.timeout_s,
            };
            on_host(options, job, (&node.to_string(), "embedded"), || {
                Ok((access, None))
            })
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
            on_host(options, job, (name, "cluster"), || {
                Ok((access(options, &status, Way::Cluster), None))
            })
        }
        Wanted::Usual => match &node::ssh_hosts::listed()?[..] {
            [] => {
                let status = Client::connect()
                    .and_then(Client::status)
                    .ok()
                    .filter(|status| !status.idlest_first().is_empty());
                let status = status.context(
                    "--whole needs a host: name one by `mosctl setup HOST` or --ssh HOST, \
                    or see `mosctl doctor` if there is a cluster",
                )?;
                among(options, job, (&status.idlest_first(), "cluster"), || {
                    Ok((Way::Cluster, status, None))
                })
            }
            hosts => over_ssh(hosts),
        },
    }
}

fn access(options: &Options, status: &Status, way: Way) -> Access {
    let own = status.nodes.iter().find(|node| node.name == status.name);
    Access {
        way,
        home: status.name.clone(),
        cluster: own.map(|own| own.key.clone()),
        timeout_s: options.timeout_s.or(status.host_timeout_s),
    }
}

/// Returns the daemon that has logged in to these `hosts`. A deputy holds it for as long as its container lingers.
pub(super) fn log_in(options: &Options, hosts: &[String]) -> anyhow::Result<(Held, Status)> {
    linger::leave_removable_directory();
    let login = Login {
        programs: &options.programs,
        hosts,
        awaited: if options.or_home {
            Awaited::Reachable
        } else {
            Awaited::Named
        },
        via: options.via.as_deref(),
        needs_guests: !options.borrowed.network,
        audience: options.audience,
    };
    let held = login.shared(options.linger.min(if hosts.len() > 1 {
        CHOICES_WITHIN
    } else {
        Duration::ZERO
    }))?;
    let status = Client::of_job(Some(&held.name))?.status()?;
    ensure!(
        status.nodes.len() > 1 || held.warnings.is_empty(),
        "{}",
        held.warnings.join("\nmosexec: ")
    );
    held.warnings
        .iter()
        .for_each(|warning| sys::say!("mosexec: {warning}"));
    Ok((held, status))
}

/// Joins the container on a `host`, or starts one. Jobs that start at once `prepare` its access once.
fn on_host(
    options: &Options,
    job: &Spec,
    (host, way): (&str, &str),
    prepare: impl FnOnce() -> anyhow::Result<(Access, Option<Held>)>,
) -> anyhow::Result<Choice> {
    let deputy = match existing(options, host, way)? {
        Some((deputy, _)) => deputy,
        None => start_or_join(options, job, host, way, prepare)?,
    };
    Ok((deputy, u32::MAX))
}

/// Chooses among `hosts`. A container without a job needs no further question: its caches are warm. Otherwise `reach`
/// gets their loads.
fn among(
    options: &Options,
    job: &Spec,
    (hosts, kind): (&[String], &str),
    reach: impl FnOnce() -> anyhow::Result<(Way, Status, Option<Held>)>,
) -> anyhow::Result<Choice> {
    let mut containers = BTreeMap::new();
    for host in hosts {
        match existing(options, host, kind)? {
            Some((deputy, Use { jobs: 0, .. })) => return Ok((deputy, 0)),
            found => containers.extend(found.map(|found| (host.clone(), found))),
        }
    }
    let (way, status, _held) = match reach() {
        Ok(reached) => reached,
        Err(error) => {
            return containers
                .pop_first()
                .map(|(_, (deputy, _))| (deputy, u32::MAX))
                .ok_or(error);
        }
    };
    let room = |host: &String| {
        let load = status
            .nodes
            .iter()
            .find(|node| node.name == *host)
            .and_then(|node| node.load);
        Room::of(load, containers.get(host).map(|(_, used)| *used))
    };
    let mut rooms = Vec::from_iter(
        status
            .idlest_first()
            .into_iter()
            .map(|host| (room(&host), host)),
    );
    rooms.sort_by(|(one, _), (other, _)| other.worth.total_cmp(&one.worth));
    let mut refusals = Vec::new();
    for (Room { jobs_max, .. }, host) in rooms {
        let start = || {
            start_or_join(options, job, &host, kind, || {
                Ok((access(options, &status, way.clone()), None))
            })
        };
        match containers
            .remove(&host)
            .map_or_else(start, |(deputy, _)| Ok(deputy))
        {
            Ok(deputy) => return Ok((deputy, jobs_max)),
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
    if let Some(job) = &options.detached {
        return Ok((0..NAMES)
            .map(|number| format!("{}-{number}", job.socket()))
            .collect());
    }
    // An allocation is shared only by jobs that ask for it to linger.
    if options.via.is_some() && options.linger.is_zero() {
        return Ok(Vec::new());
    }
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
    let all = format!(
        "{:?}",
        (
            host,
            way,
            surroundings,
            grants,
            options.timeout_s,
            &options.via,
            &options.borrowed
        )
    );
    let digest = blake3::hash(all.as_bytes()).to_hex();
    Ok((0..NAMES)
        .map(|number| format!("{}-{number}", &digest[..32]))
        .collect())
}

/// Asks a `deputy` for its view and its use. One that is starting answers when it is ready.
fn ask(deputy: &UnixStream) -> Option<(View, Use)> {
    local::send(deputy, &Request::View, &[]).ok()?;
    Some(local::receive(deputy).ok()?.0)
}

/// Connects to a deputy that sees the files as this process does, or is that of a detached job.
fn join(options: &Options, name: &str) -> Option<(UnixStream, Use)> {
    let deputy = requests::connect(name).ok()?;
    if options.or_home {
        // Once the job is sent, nobody can prove that it has not begun.
        local::send(&deputy, &Request::Doubt, &[]).ok()?;
    }
    let (its, used) = ask(&deputy)?;
    let own = View::own(
        view::open_shared_memory()
            .as_ref()
            .and_then(view::device_of),
    );
    (name.starts_with(detached::SOCKET) || its.is_like(&own)).then_some((deputy, used))
}

/// Connects to a container that lingers on a `host`.
fn existing(options: &Options, host: &str, way: &str) -> anyhow::Result<Option<(UnixStream, Use)>> {
    Ok(names(options, host, way)?
        .iter()
        .find_map(|name| join(options, name)))
}

/// Starts a deputy with the access that `prepare` returns, unless another job has just done so.
fn start_or_join(
    options: &Options,
    job: &Spec,
    host: &str,
    way: &str,
    prepare: impl FnOnce() -> anyhow::Result<(Access, Option<Held>)>,
) -> anyhow::Result<UnixStream> {
    // Other users can see the usual names, and take them.
    let unique = to_hex(&random_bytes()?);
    for name in names(options, host, way)?.iter().chain([&unique]) {
        let listener = match UnixListener::bind_addr(&requests::address(name)?) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => match join(options, name) {
                Some((deputy, _)) => return Ok(deputy),
                None => continue,
            },
            bound => bound.context("make the socket of the deputy")?,
        };
        let deputy = requests::connect(name).context("connect to the socket of the deputy")?;
        let intent = Intent {
            programs: options.programs.clone(),
            host: host.to_owned(),
            confined: options.confined.clone(),
            borrowed: options.borrowed.clone(),
            detached: options.detached.clone(),
            first_job: Box::new(job.clone()),
        };
        let of_host = |error| anyhow!("--whole on {host}: {error:#}");
        let starting = Starting::new(&intent, listener).map_err(of_host)?;
        let prepared = prepare();
        let started = starting.finish(prepared.as_ref().ok().map(|(access, _)| access));
        prepared.and(started.map_err(of_host))?;
        return Ok(deputy);
    }
    bail!("all names for the socket of the deputy are taken")
}
