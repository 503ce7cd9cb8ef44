//! The command line of `mosd`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{FromArgMatches, Parser, ValueEnum};

use crate::config::Config;
use crate::membership::members::check_name;
use crate::slurm;

/// Runs this node's part of the cluster, until `mosctl stop` or a signal. Make or join a cluster with
/// mosctl first, or configure peers.
#[derive(Debug, Parser)]
#[command(name = "mosd", version, long_about = None)]
#[command(
    after_help = "Without --config: ~/.config/homenode/mosd.toml, for root /etc/homenode/mosd.toml, if \
                        there is one.\nEnvironment: HOMENODE_LOG=debug logs more to standard error."
)]
struct Args {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name of this node when it becomes a member (default: as configured, else the host's name)
    #[arg(long)]
    name: Option<String>,
    /// Use the nodes of the enclosing Slurm job as peers, too (needs secret in the configuration)
    #[arg(long)]
    slurm: bool,
    /// Part in the cluster that mosexec --slurm makes, which starts it
    #[arg(long, hide = true, value_name = "PART")]
    slurm_job: Option<Part>,
    /// Part in the cluster that mosexec --ssh makes, and its arguments
    #[arg(long, hide = true, num_args = 2.., value_name = "WORD")]
    ssh_job: Vec<String>,
}

/// Part of a daemon in the cluster of a Slurm job.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    Home,
    Member,
}

fn run(args: &Args) -> anyhow::Result<()> {
    match args.slurm_job {
        None if !args.ssh_job.is_empty() => crate::ssh::run(&args.ssh_job),
        None => crate::run(config(args)?),
        Some(Part::Home) => slurm::home::run(),
        Some(Part::Member) => slurm::member::run(),
    }
}

fn config(args: &Args) -> anyhow::Result<Config> {
    let mut config = Config::load(args.config.as_deref())?;
    if let Some(name) = &args.name {
        check_name(name)?;
        config.name = Some(name.clone());
    }
    if args.slurm {
        config.add_slurm_nodes()?;
    }
    Ok(config)
}

/// The command line, for the manual and the completions.
pub fn command() -> clap::Command {
    <Args as clap::CommandFactory>::command()
}

/// Runs the program, which has this `version`.
pub fn main(version: &'static str) -> ExitCode {
    if let Some(status) = crate::ssh::assist() {
        return status;
    }
    let args = Args::from_arg_matches(&command().version(version).get_matches())
        .unwrap_or_else(|error| error.exit());
    // Of whoever started the daemon: a lock taken with flock(2) would be held as long as it runs.
    sys::process::close_from(3);
    let filter = std::env::var("HOMENODE_LOG").unwrap_or_else(|_| "info".to_owned());
    // The daemon of a job has no log: what it writes is an error for mosexec.
    if args.ssh_job.is_empty() && !matches!(args.slurm_job, Some(Part::Home)) {
        protocol::log::start(Some(&filter));
    }
    let ended = match std::process::id() {
        1 => crate::init::supervise(),
        _ => run(&args).map(|()| ExitCode::SUCCESS),
    };
    match ended {
        Ok(status) => status,
        Err(error) => {
            sys::say!("mosd: {error:#}");
            ExitCode::FAILURE
        }
    }
}
