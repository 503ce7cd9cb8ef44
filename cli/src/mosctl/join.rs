//! Making a cluster, inviting to it, and joining it.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use daemon::config::{Config, PORT, Peer};
use daemon::membership::admission::{self, NewNode};
use daemon::membership::identity::NodeKey;
use daemon::membership::members::{Members, check_name};
use daemon::membership::shared_secret::SharedSecret;
use daemon::membership::token::Token;
use daemon::state::State;
use node::api::daemon::{Client, Reply, Request, Status};

use super::args::{Cli, INVITATION_MINUTES, New};
use super::print_line;
use super::{doctor, own_addresses, print_json, service};

/// Longest time that the first other node may take to be seen after joining.
const PEER_TIMEOUT: Duration = Duration::from_secs(6);

/// Most nodes of a cluster whose connections are tested when another joins: it takes time.
const TESTED_MAX: usize = 16;

/// Makes a cluster of this node alone.
pub(crate) fn init(cli: &Cli, config: &Config, new: &New) -> anyhow::Result<()> {
    let name = name(config, new)?;
    check(config, new)?;
    let state = State::found(config, &name, new.advertise)?;
    if new.no_start {
        print_line(format!(
            "Node {name} is a cluster of its own. `mosctl start` starts its daemon."
        ))?;
        return Ok(());
    }
    if let Err(error) = service::launch(cli, config, &[]) {
        // As if it had not been tried; what mosd has logged stays.
        state.remove()?;
        return Err(error);
    }
    if !cli.json {
        print_line(format!(
            "Node {name} is a cluster of its own. Let another machine join:"
        ))?;
    }
    // The daemon that has just been started, whatever other one `HOMENODE_SOCKET` names.
    let daemon = || Ok(Client::at(&config.socket)?);
    invite(cli, config, daemon, INVITATION_MINUTES, false)
}

/// Addresses under which others may reach this node's daemon, the likeliest first.
fn addresses(status: &Status, config: &Config) -> Vec<SocketAddr> {
    let known = status.nodes.first().and_then(|node| node.address);
    let mut addresses: Vec<SocketAddr> = known.into_iter().collect();
    for address in own_addresses::find(config.listen.ip()) {
        let address = SocketAddr::new(address, config.listen.port());
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

/// Prints the command with which another node joins: this alone on standard output.
pub(crate) fn invite(
    cli: &Cli,
    config: &Config,
    daemon: impl Fn() -> anyhow::Result<Client>,
    minutes: u64,
    host_only: bool,
) -> anyhow::Result<()> {
    let seconds = minutes.saturating_mul(60);
    let request = match host_only {
        true => Request::InviteHost { seconds },
        false => Request::Invite { seconds },
    };
    let Reply::Invitation(token) = daemon()?.ask(&request)? else {
        bail!("unexpected reply from the node daemon");
    };
    let addresses = addresses(&daemon()?.status()?, config);
    let (first, others) = (addresses.first(), addresses.get(1..).unwrap_or_default());
    if cli.json {
        return print_json(
            &serde_json::json!({"token": token, "address": first, "others": others}),
        );
    }
    let Some(first) = first else {
        print_line(format!(
            "mosctl join {token} ADDRESS:{}",
            config.listen.port()
        ))?;
        sys::say!(
            "Run this on the other machine within {minutes} minutes, with an address of this one. It has \
             none yet that another machine could reach: connect it to a network."
        );
        return Ok(());
    };
    print_line(format!("mosctl join {token} {first}"))?;
    sys::say!("Run this on the other machine within {minutes} minutes.");
    if !others.is_empty() {
        let others: Vec<String> = others.iter().map(SocketAddr::to_string).collect();
        sys::say!(
            "If {first} cannot be reached from there, replace it: {}",
            others.join(", ")
        );
    }
    Ok(())
}

/// Joins the cluster of the member at `address`.
pub(crate) fn join(
    cli: &Cli,
    config: &Config,
    token: &str,
    address: &str,
    new: &New,
) -> anyhow::Result<()> {
    let token = Token::parse(token)?;
    let name = name(config, new)?;
    check(config, new)?;
    let addresses = resolve(address)?;
    let key = NodeKey::generate()?;
    let entries = admission::join(
        &token,
        &addresses,
        NewNode {
            name: &name,
            key: key.public(),
            port: config.listen.port(),
            address: new.advertise.or_else(|| config.own_address()),
        },
    )?;
    let mut members = Members::default();
    members.merge_trusted(entries);
    State::at(&config.state).create(&key, &members, new.advertise)?;
    let count = members.present().count();
    if !new.no_start {
        let started = service::launch(cli, config, &[]);
        started.context(
            "the node has joined, but its daemon does not run; fix this, then mosctl start",
        )?;
    }
    print_line(format!(
        "Node {name} has joined; the cluster has {count} nodes."
    ))?;
    if new.no_start {
        return Ok(());
    }
    let Some(other) = await_another(config) else {
        sys::say!("No other node answers yet: `mosctl doctor` says why.");
        return Ok(());
    };
    let status = Client::at(&config.socket)?.status()?;
    if count > TESTED_MAX || doctor::check_connections(&status, config)? {
        match status.nodes.first().is_some_and(|own| own.host_only) {
            true => sys::say!("It is host-only. Try it on {other}: mosexec -v --on {name} -- true"),
            false => sys::say!("Try it: mosexec -v --on {other} -- true"),
        }
    }
    Ok(())
}

/// Becomes one cluster with the configured peers.
pub(crate) fn join_peers(
    cli: &Cli,
    mut config: Config,
    slurm: bool,
    new: &New,
) -> anyhow::Result<()> {
    if slurm {
        config.add_slurm_nodes()?;
    }
    let secret = config
        .secret
        .as_deref()
        .filter(|_| !config.peers.is_empty());
    let secret = secret.context(
        "nothing to join: paste the line that `mosctl invite` has printed on a member, or set peers \
         and secret in the configuration",
    )?;
    SharedSecret::read(secret)?;
    let name = name(&config, new)?;
    check(&config, new)?;
    State::found(&config, &name, new.advertise)?;
    let slurm: &[&str] = if slurm { &["--slurm"] } else { &[] };
    if !new.no_start {
        service::launch(cli, &config, slurm)?;
    }
    print_line(format!(
        "Node {name} looks for its peers; `mosctl nodes` shows those that have answered."
    ))?;
    Ok(())
}

/// Checks that this node can become a member: a member that cannot start would be listed as silent.
fn check(config: &Config, new: &New) -> anyhow::Result<()> {
    let state = State::at(&config.state);
    ensure!(
        !state.exists(),
        "this node belongs to a cluster already ({}): let the other machine join it (`mosctl invite`), or \
         end that with `mosctl leave`, and join again",
        config.state.display()
    );
    if !new.no_start {
        daemon::listen(config.listen)?;
    }
    state.prepare()
}

/// Waits for another node, but no longer than [`PEER_TIMEOUT`]. Returns its name.
fn await_another(config: &Config) -> Option<String> {
    let deadline = Instant::now() + PEER_TIMEOUT;
    let another = || -> anyhow::Result<Option<String>> {
        let status = Client::at(&config.socket)?.status()?;
        let mut others = status.nodes.into_iter().skip(1);
        Ok(others.find(|node| node.alive).map(|node| node.name))
    };
    while Instant::now() < deadline {
        if let Ok(Some(name)) = another() {
            return Some(name);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    None
}

fn name(config: &Config, new: &New) -> anyhow::Result<String> {
    match &new.name {
        Some(name) => check_name(name).map(|()| name.clone()),
        None => config.own_name(),
    }
}

/// All addresses of `ADDRESS[:PORT]`, which may be a name.
fn resolve(address: &str) -> anyhow::Result<Vec<SocketAddr>> {
    let found = Peer::parse(address)?.resolve(PORT);
    let mut found = found.with_context(|| {
        format!("find the address of {address}: use the one that `mosctl invite` shows")
    })?;
    // A node listens on IPv4 unless it is configured otherwise.
    found.sort_by_key(SocketAddr::is_ipv6);
    found.dedup();
    ensure!(!found.is_empty(), "{address} has no address");
    Ok(found)
}
