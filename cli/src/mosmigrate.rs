//! `mosmigrate`: moves a running process of a mosexec job.

use std::os::fd::AsFd;
use std::path::{self, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use node::api::job::{self, Client};

/// Moves a running process of mosexec to another node, or checkpoints it.
#[derive(Debug, Parser)]
#[command(name = "mosmigrate", display_name = "migrate", version, long_about = None, allow_missing_positional = true)]
#[command(
    override_usage = "migrate [--job|--alone] PID NODE|home|best\n       migrate --all NODE|home|best\n       \
                            migrate PID checkpoint FILE [--kill]"
)]
#[command(
    after_help = "checkpoint saves PID and its descendants to FILE, for mosexec --restart.\nWith --kill they are killed once FILE is on disk.\n\nExit status: 0 if it moved; 1 if not, with the reason on standard error;\n2 for wrong usage.\n\nmigrate and mosmigrate are the same command."
)]
struct Args {
    /// Move all processes of the job that PID belongs to
    #[arg(long)]
    job: bool,
    /// Move PID without the processes that share its memory
    #[arg(long, conflicts_with_all = ["job", "all"])]
    alone: bool,
    /// Move the processes of all your jobs (root: of all users)
    #[arg(long, conflicts_with_all = ["job", "pid"])]
    all: bool,
    /// The process
    #[arg(value_parser = clap::value_parser!(i32).range(1..), required_unless_present = "all")]
    pid: Option<i32>,
    /// Target: a node, home, or best (home without a cluster)
    #[arg(value_name = "NODE|home|best")]
    to: String,
}

/// Writes a checkpoint of process PID, which was started by mosexec, and of its descendants to FILE, from which
/// mosexec --restart continues it. Without --kill the processes keep running.
#[derive(Debug, Parser)]
#[command(name = "mosmigrate", version, long_about = None)]
struct Saving {
    /// The process
    #[arg(value_parser = clap::value_parser!(i32).range(1..))]
    pid: i32,
    /// The word checkpoint
    #[arg(value_parser = [CHECKPOINT])]
    checkpoint: String,
    /// File of the checkpoint: replaced as a whole, or not at all
    file: PathBuf,
    /// Kill the processes once FILE is on disk, so that they change no file after the checkpoint
    #[arg(long)]
    kill: bool,
}

/// Second word of a command that moves nothing.
const CHECKPOINT: &str = "checkpoint";

/// The command line, for the manual and the completions.
pub fn command() -> clap::Command {
    <Args as clap::CommandFactory>::command()
}

/// Runs the program, which has this `version`.
pub fn main(version: &'static str) -> ExitCode {
    let is_saving = std::env::args_os()
        .nth(2)
        .is_some_and(|word| word == CHECKPOINT);
    let done = match is_saving {
        true => save(&crate::parse(version)),
        false => run(&crate::parse(version)),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            sys::say!("migrate: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn save(args: &Saving) -> anyhow::Result<()> {
    let file = path::absolute(&args.file).with_context(|| format!("{}", args.file.display()))?;
    let file = file.to_str().context("the name of the file is not UTF-8")?;
    let client = Client::of_any(args.pid)?;
    let process =
        sys::pidfd::open(args.pid).with_context(|| format!("find process {}", args.pid))?;
    client.checkpoint(args.pid, file, args.kill)?;
    if args.kill {
        sys::pidfd::await_end(&[process.as_fd()]);
    }
    Ok(())
}

fn run(args: &Args) -> anyhow::Result<()> {
    let outcome = match args.pid {
        Some(pid) if args.alone => Client::of_any(pid)?.migrate_alone(pid, &args.to)?,
        Some(pid) => Client::of_any(pid)?.migrate(pid, args.job, &args.to)?,
        None => job::migrate_all(&args.to)?,
    };
    outcome.check("migrate")
}
