//! The cluster that a job makes for itself, of the nodes of a Slurm job or of hosts with ssh: its daemon is started here.

use std::ffi::CString;
use std::hash::{BuildHasher, RandomState};
use std::io::{PipeWriter, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use node::api::job_daemon::{Held, SSH, hold};
use node::api::slurm;
use sys::process;

use crate::args::Args;
use crate::proxy::programs;

const DAEMON: &str = "mosd";
/// Attempts to find a daemon that does not end at that moment.
const ATTEMPTS: u32 = 20;

/// Makes or joins the job's own cluster, if the user asks for one. It lasts until the result is dropped.
pub(crate) fn join(args: &Args) -> anyhow::Result<Option<Held>> {
    match args.ssh() {
        [] if args.seeks_nodes() => match &listed_hosts()[..] {
            [] => Ok(None),
            hosts => over_ssh(&programs()?, "home-listed", hosts).map(Some),
        },
        [] => args.slurm.then(|| of_slurm(&programs()?)).transpose(),
        hosts => over_ssh(&programs()?, "home", hosts).map(Some),
    }
}

/// A list that cannot be read is like one whose hosts fail: the job does without.
fn listed_hosts() -> Vec<String> {
    node::ssh_hosts::listed()
        .inspect_err(|error| eprintln!("mosexec: no ssh host is used: {error:#}"))
        .unwrap_or_default()
}

fn over_ssh(programs: &Path, part: &str, hosts: &[String]) -> anyhow::Result<Held> {
    let name = format!(
        "{SSH}{:016x}",
        RandomState::new().hash_one(std::process::id())
    );
    let mut words = vec!["--ssh-job", part, &name];
    words.extend(hosts.iter().map(String::as_str));
    start(programs, &words)?;
    let held = hold(&name)?.context("the daemon that runs ssh has ended")?;
    held.warnings
        .iter()
        .for_each(|warning| eprintln!("mosexec: {warning}"));
    Ok(held)
}

fn of_slurm(programs: &Path) -> anyhow::Result<Held> {
    let job = slurm::job().context(
        "--slurm is for jobs of Slurm, and SLURM_JOB_ID is not set: call it in a script for sbatch, or in \
         the shell of salloc",
    )?;
    ensure!(
        std::env::var_os("HOMENODE_SOCKET").is_none(),
        "--slurm makes a cluster of its own, but HOMENODE_SOCKET names the daemon of another: unset it"
    );
    for _ in 0..ATTEMPTS {
        if let Some(held) = hold(&job.socket)? {
            return Ok(held);
        }
        start(programs, &["--slurm-job=home"])?;
    }
    bail!("the node daemon of this Slurm job ends again and again")
}

/// Starts the daemon, which is no child of the command's, and waits until it listens.
fn start(programs: &Path, words: &[&str]) -> anyhow::Result<()> {
    let program = programs.join(DAEMON);
    ensure!(
        sys::exec::is_permitted(&program),
        "{} is missing or may not be executed: it belongs beside mosexec",
        program.display()
    );
    let words = [program.as_os_str().as_bytes()]
        .into_iter()
        .chain(words.iter().map(|word| word.as_bytes()));
    let command = words.map(CString::new).collect::<Result<Vec<_>, _>>()?;
    let (mut read, write) = std::io::pipe().context("make a pipe")?;
    crate::orphan::fork(|| become_daemon(&command, &write)).context("start the node daemon")?;
    drop(write);
    let mut errors = String::new();
    read.read_to_string(&mut errors)
        .context("read the reply of the node daemon")?;
    ensure!(errors.is_empty(), "{}", errors.trim());
    Ok(())
}

/// Runs in the forked process. Returns only if it fails. The daemon leaves the session by itself: ssh may need the terminal.
fn become_daemon(command: &[CString], errors: &PipeWriter) -> i32 {
    if process::discard(0..2)
        .and_then(|()| process::place(errors.as_fd(), 2))
        .is_ok()
    {
        process::close_from(3);
        let _ = sys::exec::replace(command);
    }
    1
}
