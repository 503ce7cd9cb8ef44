//! `mosexec`: starts an unmodified program, to run on another node.
//!
//! Forks the home proxy, which detaches, and becomes the command: the pid the
//! shell knows is the command's own. Exit status as of env(1): 125 when
//! Homenode itself failed, 126 when the command cannot be executed, 127 when
//! it is not found.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod args;
mod confinement;
mod guard;
mod job_daemon;
mod jobs;
mod namespaces;
mod proxy;
mod stand_in;
mod whole_job;

use std::ffi::CString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::exit;

use args::Args;
use clap::FromArgMatches;
use image::checkpoint::processor;
use node::resources::baseline::{self, Features};

/// Homenode itself failed.
const FAILED: i32 = 125;
/// The command was found and cannot be executed.
const CANNOT_EXECUTE: i32 = 126;
/// There is no such command.
const NOT_FOUND: i32 = 127;

/// The command line, for the manual and the completions.
pub fn command() -> clap::Command {
    <Args as clap::CommandFactory>::command()
}

/// Runs the program, which has this `version`.
pub fn main(version: &'static str) -> ! {
    whole_job::serve_if_deputy()
        .or_else(whole_job::serve_if_of_proxy)
        .inspect(|code| exit(*code));
    let (mut args, typed) = command()
        .version(version)
        .try_get_matches_from(jobs::respell(std::env::args_os().collect()))
        .and_then(|typed| Ok((Args::from_arg_matches(&typed)?, typed)))
        .unwrap_or_else(|error| {
            // Help and version are no failure.
            let _ = error.print();
            exit(if error.use_stderr() { FAILED } else { 0 })
        });
    if let Err(error) = args.complete(&typed, proxy::is_within_ordinary_job()) {
        sys::say!("mosexec: {error:#}");
        exit(FAILED);
    }
    if args.whole && (args.command.is_empty() || args.detach.is_some() || !whole::is_within()) {
        match whole_job::run(&args).inspect_err(|error| sys::say!("mosexec: {error:#}")) {
            Ok(whole::Ran::There(code)) => exit(code),
            Ok(whole::Ran::Not) => execute(args.command),
            Err(_) => exit(FAILED),
        }
    }
    let started = match args.restart.clone() {
        Some(path) => restart(&mut args, &path),
        None => proxy::start(&args, false, None),
    };
    // If descriptors, processes or memory are exhausted, run the command without Homenode; a
    // checkpoint or a confined job cannot run that way.
    let started = match args.restart.is_some() || args.confine {
        true => started,
        false => started.or_else(unless_exhausted),
    };
    let withheld = started.unwrap_or_else(|error| {
        sys::say!("mosexec: {error:#}");
        exit(FAILED);
    });
    let variables = baseline::variables(withheld, |name| std::env::var(name).ok());
    sys::exec::set_variables(&variables);
    execute(args.command)
}

/// Becomes the `command`.
fn execute(command: Vec<std::ffi::OsString>) -> ! {
    let name = command[0].to_string_lossy().into_owned();
    let command: Vec<CString> = command
        .into_iter()
        .filter_map(|arg| CString::new(arg.into_vec()).ok())
        .collect();
    sys::inherited::restore();
    let error = sys::exec::replace(&command);
    sys::say!("mosexec: {name}: {}", message(&error));
    let missing = error.raw_os_error() == Some(libc::ENOENT);
    exit(if missing { NOT_FOUND } else { CANNOT_EXECUTE });
}

/// As [`proxy::start`], for the checkpoint at `path`. Where its ids can be kept, this returns in a new process.
fn restart(args: &mut Args, path: &Path) -> anyhow::Result<Features> {
    let (checkpoint, _) = image::checkpoint::read::read(path).map_err(anyhow::Error::msg)?;
    check_processor(args, &checkpoint.features)
        .map_err(|why| anyhow::anyhow!("restart from {}: {why}", path.display()))?;
    args.command = vec![checkpoint.processes[0].program.clone().into()];
    if proxy::is_traced() {
        // To be refused. From a pid namespace the tracer would not show.
        return proxy::start(args, false, None);
    }
    // The daemon serves other jobs, too: it must not be in the namespaces.
    let held = job_daemon::join(args)?;
    let entered = namespaces::enter(&checkpoint);
    if let Err(why) = &entered {
        let path = path.display();
        anyhow::ensure!(
            checkpoint.processes.len() == 1 && checkpoint.zombies.is_empty(),
            "restart from {path}: its processes need their pids, and so a pid namespace: {why:#}"
        );
        sys::say!(
            "mosexec: restart from {path} with new ids and the clocks of this machine: {why:#}"
        );
    }
    proxy::start(args, entered.is_ok(), held)
}

/// Checks that this processor has the `saved` features of a checkpoint, as far as the user says that they are needed.
fn check_processor(args: &Args, saved: &[String]) -> Result<(), String> {
    let here = sys::processor::features();
    processor::check(
        &processor::within(saved, args.level_of_restart().as_deref()),
        &here,
    )?;
    if sys::processor::agrees(saved, &here).is_err() {
        sys::say!(
            "mosexec: this processor lacks LZCNT or TZCNT, and executes them as other instructions: if the job uses them in spite \
             of --processor, its results are wrong"
        );
    }
    Ok(())
}

/// Keeps an error, unless it is that descriptors, processes or memory are used up.
fn unless_exhausted(error: anyhow::Error) -> anyhow::Result<Features> {
    const EXHAUSTED: [i32; 4] = [libc::EMFILE, libc::ENFILE, libc::EAGAIN, libc::ENOMEM];
    let errno = error
        .downcast_ref::<std::io::Error>()
        .and_then(std::io::Error::raw_os_error);
    match errno {
        Some(errno) if EXHAUSTED.contains(&errno) => Ok(Features::default()),
        _ => Err(error),
    }
}

/// The kernel's words without Rust's "(os error N)".
fn message(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}
