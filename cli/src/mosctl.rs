//! `mosctl`: creates, joins and shows a cluster of node daemons.
//!
//! | file | concept |
//! |---|---|
//! | `args.rs` | the command line |
//! | `setup.rs` | the user's defaults |
//! | `status.rs`, `kept.rs` | all that the user has on other machines |
//! | `manuals.rs` | man pages and completions |
//! | `join.rs` | making a cluster, inviting to it, joining it |
//! | `own_addresses.rs` | addresses under which others may reach this machine |
//! | `service.rs` | starting and ending the daemon |
//! | `drain.rs` | emptying this node |
//! | `show.rs` | nodes, status and events as text |
//! | `ssh_list.rs` | the ssh hosts that stand for a cluster |
//! | `containers.rs` | the containers of whole jobs |
//! | `there.rs` | their lasting directories |
//! | `dump.rs` | the flight recorders of a job |
//! | `doctor.rs` | trying all that a cluster needs |

mod args;
mod containers;
mod doctor;
mod drain;
mod dump;
mod join;
mod kept;
mod manuals;
mod own_addresses;
mod service;
mod setup;
mod show;
mod ssh_list;
mod status;
mod there;

use std::process::ExitCode;

use anyhow::{Context, bail};
use daemon::config::Config;
use daemon::membership::shared_secret::SharedSecret;
use daemon::state::State;
use node::api::daemon::{Client, Cores, JOB_DAEMON, Reply, Request};

use crate::output::{print, print_json, print_line};
use args::{Cli, Verb};

/// The command line, for the manual and the completions.
pub fn command() -> clap::Command {
    <Cli as clap::CommandFactory>::command()
}

/// Runs the program, which has this `version`.
pub fn main(version: &'static str) -> ExitCode {
    if let Some(code) = daemon::ssh::assist() {
        return code;
    }
    let cli: Cli = crate::parse(version);
    match run(&cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            sys::say!("mosctl: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> anyhow::Result<()> {
    let config = Config::load(cli.config.as_deref())?;
    let ssh = ssh_list::connect(cli)?;
    let tell = |request| client(cli, &config)?.ask(&request).map(|_| ());
    match &cli.command {
        Verb::Init(new) => join::init(cli, &config, new),
        Verb::Invite { valid, host_only } => {
            join::invite(cli, &config, || client(cli, &config), *valid, *host_only)
        }
        Verb::Join {
            token: Some(token),
            address: Some(address),
            new,
            ..
        } => join::join(cli, &config, token, address, new),
        Verb::Join { token: Some(_), .. } => bail!(
            "the address is missing: paste the whole line that `mosctl invite` has printed, mosctl join \
             TOKEN ADDRESS"
        ),
        Verb::Join { slurm, new, .. } => join::join_peers(cli, config.clone(), *slurm, new),
        Verb::Secret { file } => SharedSecret::make(file),
        Verb::Start => service::start(cli, &config),
        Verb::Stop => service::stop(cli, &config),
        Verb::Setup { .. } => {
            let (hosts, logins) =
                ssh.context("name your server as you do to ssh: mosctl setup HOST")?;
            setup::run(cli, &config, &hosts, &logins)
        }
        Verb::Config => setup::show(cli),
        Verb::Status { hosts } => {
            status::run(cli, client(cli, &config).and_then(Client::status), hosts)
        }
        Verb::Clean {
            hosts,
            lasting,
            saved,
        } => status::clean(cli, hosts, *lasting, *saved),
        Verb::Completions { shell, program } => manuals::completions(*shell, program.as_deref()),
        Verb::Man { program, to } => manuals::man(program.as_deref(), to.as_deref()),
        Verb::Nodes { names: true } => node_names(cli, &config),
        Verb::Nodes { .. } => show::nodes(cli, &client(cli, &config)?.status()?),
        Verb::Cores => cores(cli, &config),
        Verb::Cache { clear } => show::cache(cli, &config, *clear, &ssh_list::hosts(cli, &[])?),
        Verb::Containers { end, host } => containers::run(cli, *end, host.as_deref()),
        Verb::There { remove, ssh } => there::run(cli, &ssh_list::hosts(cli, ssh)?, remove),
        Verb::Events { follow, lines, why } => show::events(cli, &config, *follow, *lines, *why),
        Verb::Dump { pid, from, lines } => dump::run(cli, *pid, from.as_deref(), (*lines).into()),
        Verb::Doctor => doctor::run(cli, &config, ssh.as_ref().map(|(_, logins)| logins)),
        Verb::Web => show::web(client(cli, &config)?),
        Verb::Drain { wait: false, .. } => tell(Request::Drain { closed: true }),
        Verb::Drain { within, .. } => {
            tell(Request::Drain { closed: true })?;
            drain::expel(client(cli, &config)?, *within)
        }
        Verb::Expel { within } => drain::expel(client(cli, &config)?, *within),
        Verb::Undrain => tell(Request::Drain { closed: false }),
        Verb::Sleep { within } => {
            tell(Request::Sleep { asleep: true })?;
            drain::expel(client(cli, &config)?, *within)
        }
        Verb::Wake => tell(Request::Sleep { asleep: false }),
        Verb::Bring => bring(),
        Verb::Revoke {
            node,
            with_admitted,
        } => revoke(cli, client(cli, &config)?, node, *with_admitted),
        Verb::Leave => match client(cli, &config) {
            Ok(client) => client.ask(&Request::Leave).map(|_| ()),
            // Other nodes keep listing it as a member that does not answer.
            Err(_) => State::at(&config.state).remove(),
        },
    }
}

fn node_names(cli: &Cli, config: &Config) -> anyhow::Result<()> {
    let mut names = ssh_list::hosts(cli, &[])?;
    if names.is_empty() {
        let nodes = client(cli, config)?.status()?.nodes;
        names.extend(nodes.into_iter().map(|node| node.name));
    }
    if cli.json {
        return print_json(&names);
    }
    print(names.join("\n") + "\n")
}

fn cores(cli: &Cli, config: &Config) -> anyhow::Result<()> {
    let cores = match client(cli, config) {
        Err(_) if cli.config.is_none() => Cores::alone(),
        daemon => daemon?.cores(None, false)?,
    };
    print_json(&cores.total())
}

fn revoke(cli: &Cli, daemon: Client, name: &str, with_admitted: bool) -> anyhow::Result<()> {
    let node = name.to_owned();
    match daemon.ask(&Request::Revoke {
        node,
        with_admitted,
    })? {
        Reply::Revoked(revoked) if cli.json => print_json(&revoked)?,
        Reply::Revoked(revoked) if with_admitted => {
            print_line(format!("nodes revoked: {}", revoked.nodes.join(", ")))?
        }
        Reply::Revoked(revoked) if !revoked.kept.is_empty() => sys::say!(
            "These nodes have joined through {name}, and stay members: {}. To revoke them, too: mosctl revoke --with-admitted {name}",
            revoked.kept.join(", ")
        ),
        _ => {}
    }
    Ok(())
}

fn bring() -> anyhow::Result<()> {
    let migrated = node::api::job::migrate_all("home")?;
    migrated.check("mosctl")?;
    print_line(format!("processes migrated home: {}", migrated.moved.len()))?;
    Ok(())
}

/// The daemon of this configuration; without `--config` that of `HOMENODE_SOCKET`, or any that serves this
/// user.
fn client(cli: &Cli, config: &Config) -> anyhow::Result<Client> {
    match &cli.config {
        Some(file) => Client::at(&config.socket).with_context(|| {
            let (socket, mosctl) = (config.socket.display(), format!("mosctl --config {}", file.display()));
            let is_member = State::at(&config.state).exists() || !config.peers.is_empty();
            let remedy = match is_member {
                true => format!("`{mosctl} start` starts it"),
                false => format!(
                    "this node belongs to no cluster: `{mosctl} init` makes one, `{mosctl} join` joins one"
                ),
            };
            format!("no node daemon answers at {socket}: {remedy}")
        }),
        None if ["HOMENODE_SOCKET", JOB_DAEMON].iter().any(|name| std::env::var_os(name).is_some()) => Client::connect(),
        None => Client::at(&config.socket).or_else(|_| Client::connect()),
    }
}
