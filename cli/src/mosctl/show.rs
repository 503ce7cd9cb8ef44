//! Nodes, status and events as text.

use std::io::{ErrorKind, Write};
use std::time::Duration;

use anyhow::bail;
use daemon::config::Config;
use node::api::daemon::{Cached, Client, Event, Node, Reply, Request, Status};
use node::api::reason;

use super::args::Cli;
use super::kept::{self, Unwanted};
use super::print_line;
use super::{client, print, print_json};
use crate::table::aligned;

/// Interval at which new events are asked for.
const FOLLOW_EVERY: Duration = Duration::from_millis(300);

/// Prints the address of the web page.
pub(crate) fn web(client: Client) -> anyhow::Result<()> {
    match client.ask(&Request::Web)? {
        Reply::Web(address) => print_line(address)?,
        _ => bail!("unexpected reply from the node daemon"),
    }
    Ok(())
}

/// Shows the cache of guests' files on these `hosts`, or else on this node; with `clear` after emptying it.
pub(crate) fn cache(
    cli: &Cli,
    config: &Config,
    clear: bool,
    hosts: &[String],
) -> anyhow::Result<()> {
    let (of_hosts, mut all) = (!hosts.is_empty(), Vec::new());
    let asked = kept::of_hosts(hosts, Unwanted(if clear { &["cache"] } else { &[] }, &[]));
    kept::check(&asked).unwrap_or_else(|error| sys::say!("mosctl: {error}"));
    for host in asked {
        all.extend(
            host.kept
                .iter()
                .filter(|it| it.kind == "cache")
                .filter_map(|it| {
                    let (home, user) = it.directory.file_name()?.to_str()?.split_once('-')?;
                    Some(Cached {
                        host: Some(host.name.clone()),
                        home: home.to_owned(),
                        user: user.parse().ok()?,
                        files: it.count,
                        bytes: it.bytes?,
                    })
                }),
        );
    }
    if !of_hosts && let Reply::Cache(own) = client(cli, config)?.ask(&Request::Cache { clear })? {
        all = own;
    }
    if cli.json {
        return print_json(&all);
    }
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let rows = all.iter().map(|cached| {
        let (user, files) = (cached.user.to_string(), cached.files.to_string());
        vec![
            cached.host.as_ref().unwrap_or(&cached.home).clone(),
            user,
            files,
            format!("{:.1}", mib(cached.bytes)),
        ]
    });
    if !all.is_empty() {
        let titles = [
            (if of_hosts { "HOST" } else { "HOME" }, false),
            ("USER", true),
            ("FILES", true),
            ("MIB", true),
        ];
        print(aligned(&titles, rows))?;
    }
    let used = mib(all.iter().map(|cached| cached.bytes).sum());
    print(match of_hosts {
        true => format!("{used:.1} MiB are used on the ssh hosts\n"),
        false => format!(
            "{used:.1} of {} MiB are used (guests.cache_mib)\n",
            config.guests.cache_mib
        ),
    })
}

/// Shows the last `lines` events, or all that are known; with `follow` also those to come, with `why` the figures of moves.
pub(crate) fn events(
    cli: &Cli,
    config: &Config,
    follow: bool,
    lines: Option<usize>,
    why: bool,
) -> anyhow::Result<()> {
    let ask = || client(cli, config)?.events();
    let mut events = ask()?;
    events.drain(..events.len().saturating_sub(lines.unwrap_or(usize::MAX)));
    if cli.json && !follow {
        return print_json(&events);
    }
    let mut shown = 0;
    loop {
        for event in &events {
            match print_event(cli, event, why) {
                // The reader has seen enough.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                printed => printed?,
            }
            shown = event.number;
        }
        if !follow {
            return Ok(());
        }
        std::thread::sleep(FOLLOW_EVERY);
        events = ask()?;
        // A daemon that has started again counts from 1.
        if events.last().is_some_and(|last| last.number >= shown) {
            events.retain(|event| event.number > shown);
        }
    }
}

fn print_event(cli: &Cli, event: &Event, why: bool) -> std::io::Result<()> {
    let mut output = std::io::stdout().lock();
    let what = match why {
        true => &event.what,
        false => reason::split(&event.what).0,
    };
    match cli.json {
        true => writeln!(output, "{}", serde_json::to_string(event)?)?,
        false => writeln!(output, "{}  {what}", ago(event.at))?,
    }
    output.flush()
}

/// Shows all nodes and their load.
pub(crate) fn nodes(cli: &Cli, status: &Status) -> anyhow::Result<()> {
    if cli.json {
        return print_json(&status.nodes);
    }
    let row = |node: &Node| {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        vec![
            node.name.clone(),
            or_dash(node.address.map(|address| address.to_string())),
            node.state().to_owned(),
            or_dash(node.load.map(|load| load.cores.to_string())),
            or_dash(node.load.map(|load| format!("{:.2}", load.speed))),
            or_dash(node.load.map(|load| format!("{:.2}", load.runnable))),
            or_dash(node.load.map(|load| mebibytes(load.memory))),
            or_dash(node.load.map(|load| mebibytes(load.memory_free))),
            node.link.round_trip_text(),
            node.link.throughput_text(),
            or_dash(node.load.map(|load| load.guests.to_string())),
        ]
    };
    let texts = ["NODE", "ADDRESS", "STATE"].map(|title| (title, false));
    let numbers = [
        "CORES", "SPEED", "LOAD", "MEM", "FREE", "RTT", "MBIT/S", "GUESTS",
    ];
    let titles = [&texts[..], &numbers.map(|title| (title, true))].concat();
    print(aligned(&titles, status.nodes.iter().map(row)))?;
    for node in &status.nodes {
        if node.host_only {
            sys::say!("{} is host-only: it only lends its cores", node.name);
        }
        if let Some(admitter) = node.admitted_by.as_ref().filter(|_| node.admitter_revoked) {
            sys::say!("{} was admitted by {admitter}, which is revoked", node.name);
        }
    }
    Ok(())
}

/// Describes this node, and how many others there are.
pub(crate) fn node(status: &Status) -> String {
    let (alive, all) = (
        status.nodes.iter().filter(|node| node.alive).count(),
        status.nodes.len(),
    );
    let mut text = format!(
        "node {}, daemon {}; {alive} of {all} nodes are up\n",
        status.name, status.pid
    );
    if let Some(own) = status.nodes.first() {
        if let Some(load) = &own.load {
            let (free, memory) = (mebibytes(load.memory_free), mebibytes(load.memory));
            text += &format!(
                "load {:.2} on {} cores of speed {:.2}, {free} of {memory} free\n",
                load.runnable, load.cores, load.speed
            );
        }
        text += &match own.guests_of.as_slice() {
            [] => "no guests\n".to_owned(),
            homes => format!("guests of {} jobs, of {}\n", homes.len(), homes.join(", ")),
        };
    }
    text
}

fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}

fn ago(at: u64) -> String {
    let seconds = daemon::unix_seconds().saturating_sub(at);
    format!("{:>10} ago", crate::processes::time(seconds as f64))
}
