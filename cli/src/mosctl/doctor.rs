//! `mosctl doctor`: tries everything that a cluster needs, and says what to do about what fails.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use daemon::config::{self, Config};
use daemon::membership::shared_secret::SharedSecret;
use daemon::state::State;
use node::api::daemon::{Client, Link, NO_PEER_EVENT, Reply, Request, Status};
use node::api::job_daemon::Held;
use node::lacks;
use serde::Serialize;

use super::args::Cli;
use super::print_line;
use super::{client, print_json};

/// Most nodes on which a program is tried.
const TRIED_MAX: usize = 16;
/// Milliseconds by which clocks may differ: programs that move see them jump.
const CLOCKS_MS: i64 = 1000;

/// The outcome of one test.
#[derive(Debug, Serialize)]
struct Finding {
    what: String,
    /// Why it fails, and what to do.
    failure: Option<String>,
    /// All works without it, only slower.
    is_optional: bool,
}

/// Outcomes so far.
#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, what: impl Into<String>, tried: Result<(), String>) {
        self.0.push(Finding {
            what: what.into(),
            failure: tried.err(),
            is_optional: false,
        });
    }

    /// Adds a test that has passed if `is_well`.
    fn require(&mut self, what: impl Into<String>, is_well: bool, failure: String) {
        self.add(what, is_well.then_some(()).ok_or(failure));
    }

    fn add_optional(&mut self, what: &str, tried: Result<(), String>) {
        self.add(what, tried);
        if let Some(last) = self.0.last_mut() {
            last.is_optional = true;
        }
    }

    fn add_any(&mut self, what: impl Into<String>, tried: anyhow::Result<()>) {
        self.add(what, tried.map_err(|error| format!("{error:#}")));
    }

    /// Adds the outcome of [`try_whole`] on `node`, unless that does not want such jobs.
    fn add_whole(&mut self, node: &str, tried: Result<(), String>) {
        if !tried
            .as_ref()
            .is_err_and(|why| why.contains(lacks::WHOLE_JOBS))
        {
            let verb = if tried.is_ok() { "can" } else { "cannot" };
            self.add_optional(&format!("{node} {verb} run a job under --whole"), tried);
        }
    }

    /// Adds the outcome of [`try_program`] on `node`.
    fn add_program(&mut self, what: impl Into<String>, node: &str, tried: anyhow::Result<Host>) {
        let lacks_pages = tried.as_ref().is_ok_and(|host| !host.shares_pages);
        let cpuid = tried.as_ref().ok().map(|host| match host.patches_cpuid {
            true => "patching programs and libraries, since CPUID cannot fault there",
            false => "CPUID faulting",
        });
        self.add_any(what, tried.map(drop));
        if let Some(way) = cpuid {
            self.add(
                format!("{node} shows guests the processor of their home by {way}"),
                Ok(()),
            );
        }
        if lacks_pages {
            self.add_optional(
                &format!("pools can spread to {node}"),
                Err(format!("it {}", lacks::SHARED_PAGES)),
            );
        }
    }
}

/// Tries everything, with the `ssh` hosts if they stand for the cluster.
///
/// # Errors
/// Something fails.
pub(crate) fn run(cli: &Cli, config: &Config, ssh: Option<&Held>) -> anyhow::Result<()> {
    let mut findings = Findings::default();
    let status = client(cli, config).and_then(Client::status);
    this_machine(cli, config, status.as_ref().ok(), &mut findings);
    settings(cli, config, status.as_ref().ok(), &mut findings);
    if let Some(ssh) = ssh {
        // Such a home takes no guests.
        let guests = &mut findings.0[0];
        guests.is_optional = true;
        if let Some(why) = &mut guests.failure {
            *why = format!("so a pool uses either this machine or the hosts, not both: {why}");
        }
        for warning in &ssh.warnings {
            findings.add("each ssh host can be used", Err(warning.clone()));
        }
        for node in &status?.nodes[1..] {
            let what = format!("a program runs on ssh host {}", node.name);
            findings.add_program(
                what,
                &node.name,
                try_program(cli, config, &["--on", &node.name]),
            );
            findings.add_whole(&node.name, try_whole(cli, config, &["--on", &node.name]));
        }
        return show(cli, &findings.0);
    }
    let is_running = status.as_ref().map_err(|error| format!("{error:#}"));
    if is_running.is_ok() || State::at(&config.state).exists() || !config.peers.is_empty() {
        findings.add("the node daemon runs", is_running.map(|_| ()));
    } else {
        let remedy = "none is: name machines that you can ssh to by `mosctl setup HOST`, or make a cluster with \
                      `mosctl init` and `mosctl join`";
        findings.add("other nodes are known", Err(remedy.to_owned()));
    }
    match status {
        Ok(status) => others(cli, config, &status, &mut findings)?,
        Err(_) => {
            let port = daemon::listen(config.listen).map(drop);
            findings.add_any(format!("port {} is free", config.listen.port()), port);
        }
    }
    show(cli, &findings.0)
}

/// The connections with other nodes, and programs on those that can be reached.
fn others(
    cli: &Cli,
    config: &Config,
    status: &Status,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let links = links(client(cli, config)?)?;
    if !config.peers.is_empty() {
        let answer = match links.is_empty() {
            true => Err(refusal(cli, config)?),
            false => Ok(()),
        };
        findings.add("a configured peer answers", answer);
    }
    for link in &links {
        test_link(link, status, config, findings);
    }
    let alive = || status.nodes.iter().filter(|node| node.alive);
    let is_alive = |name: &str| alive().any(|node| node.name == name);
    let is_open = |link: &&Link| {
        link.tcp_to.is_ok() && !matches!(link.tcp_from, Some(Err(_))) && is_alive(&link.node)
    };
    for Link { node, .. } in links.iter().filter(is_open).take(TRIED_MAX) {
        let what = format!("a program runs on node {node}");
        findings.add_program(what, node, try_program(cli, config, &["--on", node]));
        findings.add_whole(node, try_whole(cli, config, &["--on", node]));
    }
    Ok(())
}

pub(super) fn links(client: Client) -> anyhow::Result<Vec<Link>> {
    match client.ask(&Request::Examine)? {
        Reply::Examined(links) => Ok(links),
        _ => bail!("unexpected reply from the node daemon"),
    }
}

/// Tests the connections of a node that has just joined, and says on standard error what is wrong with them.
/// Returns whether nothing is.
///
/// # Errors
/// Its daemon does not answer.
pub(crate) fn check_connections(status: &Status, config: &Config) -> anyhow::Result<bool> {
    /// How long the news of a member may take to reach all nodes, which refuse it until then.
    const SPREADS_WITHIN: Duration = Duration::from_secs(3);
    let (mut findings, began) = (Findings::default(), Instant::now());
    let links = loop {
        let links = links(Client::at(&config.socket)?)?;
        if links.iter().all(|link| link.tcp_to.is_ok()) || began.elapsed() > SPREADS_WITHIN {
            break links;
        }
        std::thread::sleep(SPREADS_WITHIN / 10);
    };
    for link in links {
        test_link(&link, status, config, &mut findings);
    }
    let mut is_well = true;
    for Finding { what, failure, .. } in findings.0 {
        if let Some(why) = failure {
            sys::say!("{what}: {why}");
            is_well = false;
        }
    }
    Ok(is_well)
}

/// What the daemon has last said of peers that do not let it in.
fn refusal(cli: &Cli, config: &Config) -> anyhow::Result<String> {
    let events = client(cli, config)?.events()?;
    let mut said = events.into_iter().rev().map(|event| event.what);
    let refusal = said.find(|what| what.starts_with(NO_PEER_EVENT));
    Ok(refusal.unwrap_or_else(|| "none has been asked yet: try again".to_owned()))
}

fn show(cli: &Cli, findings: &[Finding]) -> anyhow::Result<()> {
    if cli.json {
        print_json(&findings)?;
    } else {
        for finding in findings {
            let what = &finding.what;
            match &finding.failure {
                None => print_line(format!("ok    {what}"))?,
                Some(why) if finding.is_optional => print_line(format!("note  {what}: {why}"))?,
                Some(why) => print_line(format!("FAILS {what}: {why}"))?,
            }
        }
    }
    let has_failed = |finding: &&Finding| finding.failure.is_some() && !finding.is_optional;
    let failed = findings.iter().filter(has_failed).count();
    ensure!(
        failed == 0,
        "{failed} of {} tests have failed",
        findings.len()
    );
    Ok(())
}

/// Kernel, permissions and file systems, by what needs them.
fn this_machine(cli: &Cli, config: &Config, status: Option<&Status>, findings: &mut Findings) {
    findings.add_program(
        "this machine can run guests",
        "this machine",
        try_program(cli, config, &["--embedded", "2", "--on", "2"]),
    );
    if config.guests.whole {
        findings.add_whole("this machine", try_whole(cli, config, &["--embedded", "2"]));
    }
    if std::process::id() == 1 {
        findings.add_optional("a command can migrate", Err(lacks::PROCESS_ONE.to_owned()));
    }
    let opened = File::options()
        .read(true)
        .write(true)
        .open("/dev/userfaultfd");
    findings.add_optional(
        "processes resume before their memory has arrived",
        opened.map(drop).map_err(|error| no_userfaultfd(&error)),
    );
    let state = State::at(&config.state);
    if !state.exists() && (status.is_some() || !config.state.exists()) {
        // Another user's daemon serves this one, or this machine is no node yet.
        return;
    }
    let what = format!("the state in {} can be read", config.state.display());
    findings.add_any(what, state.load().map(drop));
    if config.state.exists() {
        findings.add_any("its file system takes changes", state.has_room());
    }
}

fn no_userfaultfd(error: &io::Error) -> String {
    let remedy = match error.kind() {
        ErrorKind::NotFound => {
            "Linux 6.1 with CONFIG_USERFAULTFD has it, and a container that is given it (--device \
             /dev/userfaultfd)"
        }
        _ => "as root: chmod 666 /dev/userfaultfd",
    };
    format!(
        "not on this machine, which cannot open /dev/userfaultfd ({error}), so some moves pause for longer; {remedy}"
    )
}

/// The configuration, as far as it names things that may not be there.
fn settings(cli: &Cli, config: &Config, status: Option<&Status>, findings: &mut Findings) {
    let nodes = status.iter().flat_map(|status| &status.nodes);
    let known = Vec::from_iter(nodes.map(|node| node.name.clone()));
    let mut complaints = config.complaints(&known);
    for peer in &config.peers {
        if let Err(error) = peer.resolve(config.listen.port()) {
            complaints.push(format!(
                "peer {} has no address ({error}): correct the name",
                peer.host()
            ));
        }
    }
    if let Some(Err(error)) = config.secret.as_deref().map(SharedSecret::read) {
        complaints.push(format!("{error:#}"));
    }
    if let Some(file) = config::misnamed().filter(|_| cli.config.is_none()) {
        let file = file.display();
        complaints.push(format!("{file} is not read: its name has to be mosd.toml"));
    }
    let what = "the configuration fits this machine and the cluster";
    findings.require(what, complaints.is_empty(), complaints.join("; "));
}

/// The ways between this node and another one.
fn test_link(link: &Link, status: &Status, config: &Config, findings: &mut Findings) {
    let node = &link.node;
    let port = config.listen.port();
    let gone = |why| format!("{why}. If that node is gone for good: mosctl revoke {node}");
    findings.add(format!("TCP to {node}"), link.tcp_to.clone().map_err(gone));
    let open = |protocol| format!("open {protocol} port {port} on this machine (ufw allow {port})");
    if let Some(from) = &link.tcp_from {
        let own = status.nodes.first().and_then(|own| own.address);
        let own = own.map(|own| format!("; {node} tries {own}: if that is wrong, set address"));
        let closed = open("TCP") + &own.unwrap_or_default();
        findings.require(format!("TCP from {node}"), from.is_ok(), closed);
    }
    if let Some(arrives) = link.udp_to {
        let there = link.address.map_or(port, |address| address.port());
        let blocked =
            format!("no datagram arrives: open UDP port {there} there (ufw allow {there})");
        findings.require(format!("UDP to {node}"), arrives, blocked);
        let blocked = format!("no datagram arrives: {}", open("UDP"));
        findings.require(format!("UDP from {node}"), link.udp_from, blocked);
    }
    if let Some(summary) = link.measured.summary() {
        findings.add(format!("link to {node}: {summary}"), Ok(()));
    }
    if let Some(ahead_ms) = link.clock_ahead_ms {
        let seconds = ahead_ms.unsigned_abs() as f64 / 1000.0;
        let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let is_right = ahead_ms.abs() <= CLOCKS_MS;
        let wrong = format!(
            "it is {seconds:.1} s {way} this node's, and programs that move see it jump: set both by \
             NTP (timedatectl set-ntp true)"
        );
        findings.require(format!("clock of {node}"), is_right, wrong);
    }
    if let Some(version) = &link.version {
        let own = daemon::version();
        let wrong = format!("it is {version}, here {own}: install the same on both");
        findings.require(format!("version of {node}"), *version == own, wrong);
    }
}

/// What a node that has run a program can do.
struct Host {
    shares_pages: bool,
    patches_cpuid: bool,
}

/// Runs a program that does nothing with these options of mosexec.
fn try_program(cli: &Cli, config: &Config, options: &[&str]) -> anyhow::Result<Host> {
    let ended = mosexec(cli, config, options)?
        .args(["--stats", "-", "--", "true"])
        .output()
        .context("start mosexec")?;
    let said = String::from_utf8_lossy(&ended.stderr);
    let (said, statistics) = said.split_at(said.find("{\"version").unwrap_or(said.len()));
    let said = said.trim().trim_start_matches("mosexec: ");
    ensure!(ended.status.success(), "{said} ({})", ended.status);
    let statistics: serde_json::Value = serde_json::from_str(statistics).unwrap_or_default();
    if let Some(why) = statistics["processes"][0]["stays"].as_str() {
        bail!("it has run at home: {why}");
    }
    Ok(Host {
        shares_pages: statistics["without_shared_pages"].is_null(),
        patches_cpuid: !statistics["without_cpuid_faulting"].is_null(),
    })
}

/// Runs a program under `--whole`, in a container of its own: without a cache it joins none of the user's.
pub(super) fn try_whole(cli: &Cli, config: &Config, options: &[&str]) -> Result<(), String> {
    let mut command = mosexec(cli, config, options).map_err(|error| format!("{error:#}"))?;
    command
        .args([
            "--whole",
            "--linger=0",
            "--quiet",
            "--no-there",
            "--no-bring",
            "--no-or-home",
            "true",
        ])
        .env(node::cache::VARIABLE, "");
    let ended = command
        .output()
        .map_err(|error| format!("start mosexec: {error}"))?;
    let said = String::from_utf8_lossy(&ended.stderr);
    ended
        .status
        .success()
        .then_some(())
        .ok_or_else(|| said.trim().trim_start_matches("mosexec: ").to_owned())
}

/// Returns a command of the mosexec beside this program.
fn mosexec(cli: &Cli, config: &Config, options: &[&str]) -> anyhow::Result<Command> {
    let own = std::env::current_exe().context("find our own program")?;
    let mut mosexec = Command::new(own.with_file_name("mosexec"));
    mosexec
        .args(options)
        .env_remove("HOMENODE_LOG")
        .stdin(Stdio::null());
    if cli.config.is_some() {
        mosexec.env("HOMENODE_SOCKET", &config.socket);
    }
    Ok(mosexec)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All that can be wrong between two nodes, each with its remedy.
    #[test]
    fn each_fault_of_a_connection_has_its_remedy() {
        let status: Status = serde_json::from_value(serde_json::json!({
            "name": "alpha", "pid": 1, "lanes": "10.0.0.1", "nodes": [{
                "name": "alpha", "key": "", "address": "10.0.0.1:7746", "joined": 0, "alive": true,
                "load": null, "age": null, "guests_of": [], "link": {}, "host_only": false, "signs": true,
                "admitter_revoked": false,
            }],
        }))
        .expect("a status");
        let right = Link {
            node: "beta".to_owned(),
            address: Some(([10, 0, 0, 2], 7747).into()),
            tcp_to: Ok(()),
            tcp_from: Some(Ok(())),
            udp_to: Some(true),
            udp_from: true,
            clock_ahead_ms: Some(1000),
            version: Some(daemon::version()),
            measured: Default::default(),
        };
        let said = |link: &Link| {
            let mut findings = Findings::default();
            test_link(link, &status, &Config::default(), &mut findings);
            let failed = findings.0.into_iter().filter_map(|finding| {
                let why = finding.failure?;
                Some(format!("{}: {why}", finding.what))
            });
            failed.collect::<Vec<_>>().join("\n")
        };
        assert_eq!(said(&right), "");
        type Fault = fn(&mut Link);
        let faults: [(Fault, &str); 7] = [
            (
                |link| link.tcp_to = Err("why".to_owned()),
                "TCP to beta: why. If that node is gone for good: mosctl revoke beta",
            ),
            (
                |link| link.tcp_from = Some(Err("why".to_owned())),
                "TCP from beta: open TCP port 7746 on this machine (ufw allow 7746); beta tries 10.0.0.1:7746",
            ),
            (
                |link| link.udp_to = Some(false),
                "UDP to beta: no datagram arrives: open UDP port 7747 there",
            ),
            (
                |link| link.udp_from = false,
                "UDP from beta: no datagram arrives: open UDP port 7746 on this",
            ),
            (
                |link| link.clock_ahead_ms = Some(172_800_000),
                "clock of beta: it is 172800.0 s ahead of this node's, and programs that move see it jump: set",
            ),
            (
                |link| link.clock_ahead_ms = Some(-1001),
                "clock of beta: it is 1.0 s behind this node's",
            ),
            (
                |link| link.version = Some("an older one".to_owned()),
                "version of beta: it is an older one, here",
            ),
        ];
        for (fault, expected) in faults {
            let mut link = right.clone();
            fault(&mut link);
            let said = said(&link);
            assert!(said.starts_with(expected) && !said.contains('\n'), "{said}");
        }
    }

    #[test]
    fn a_userfaultfd_that_is_missing_is_not_to_be_opened_for_all() {
        let said = |kind: ErrorKind| no_userfaultfd(&kind.into());
        assert!(said(ErrorKind::PermissionDenied).ends_with("chmod 666 /dev/userfaultfd"));
        assert!(said(ErrorKind::NotFound).contains("--device /dev/userfaultfd"));
    }
}
