//! mosexec as a home proxy starts it for `--tasks`: it stands for a task, or keeps a container for tasks.

use std::ffi::{CString, OsStr, OsString};
use std::fs::Metadata;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use node::api::job::Client;
use node::api::task::{self, End, Keeper, Task, Used};
use sys::limits;

use super::inherit::Inheritance;
use super::running::Job;
use super::{Options, Wanted};
use crate::shared::entries::mtime;
use crate::shared::job::{NOT_FOUND, Work};
use crate::shared::requests::{self, Reply};
use crate::shared::untold;

/// Attempts to reach the home proxy, which serves only a few at once, and the pause between them.
const ATTEMPTS: u32 = 100;
const PAUSE: Duration = Duration::from_millis(2);

const LOST_FILE: &str = "its file has been removed or replaced";

/// Runs the whole job of a `keeper`, and returns its exit code. Homenode has its `programs` in that directory.
///
/// # Errors
/// Why the host has no container, and what to do.
pub fn keep(keeper: Keeper, programs: PathBuf) -> anyhow::Result<i32> {
    let wanted = match keeper.cluster {
        Some(cluster) => Wanted::Reached(keeper.host, cluster.daemon),
        None => Wanted::Embedded(keeper.host.parse()?),
    };
    let ran = super::run(&Options {
        wanted,
        programs,
        environment: std::env::vars_os().collect(),
        linger: keeper.linger,
        timeout_s: keeper.timeout_s,
        ..Options::of(Work::Keeper, vec![keeper.command.into()])
    });
    match ran? {
        super::Ran::There(code) => Ok(code),
        super::Ran::Not => anyhow::bail!("no host has taken the keeper"),
    }
}

/// Runs a `task` on its host and returns its exit code, or dies of its signal. If it cannot run there, this process
/// executes it.
///
/// # Errors
/// That fails, too.
pub fn stand_for(task: &Task) -> anyhow::Result<i32> {
    let file = std::env::var_os(task::FILE).context("a task has no file")?;
    let variables = std::env::vars_os().filter(|(name, _)| name == task::VARIABLE);
    let entries = Vec::from_iter(variables.map(|(_, entry)| entry));
    let options = Options {
        environment: entries.iter().filter_map(|entry| split(entry)).collect(),
        ..Options::of(Work::Task, std::env::args_os().collect())
    };
    // It only names this process for tools.
    let _ = CString::new(Path::new(&file).file_name().unwrap_or_default().as_bytes())
        .map(|name| nix::sys::prctl::set_name(&name));
    let descriptors = limits::get(0, limits::RLIMIT_NOFILE)?;
    let mut inheritance = Inheritance::take(&options, Some(task.threads));
    let held = task
        .executable
        .map(|number| format!("/proc/{}/fd/{number}", task.proxy));
    let executed = held.as_ref().and_then(|held| std::fs::metadata(held).ok());
    let end = match &mut inheritance {
        Ok(inheritance) => {
            inheritance.spec.file = Some(file.clone());
            inheritance.spec.executed = executed.as_ref().map(|meta| (meta.len(), mtime(meta)));
            match run(task, &options, inheritance) {
                Ok(code) => return Ok(code),
                Err(end) => {
                    sys::signal_sets::block(inheritance.spec.blocked);
                    end
                }
            }
        }
        Err(error) => End::Refused(format!("{error:#}")),
    };
    tell(task, &end);
    let strings = |all: Vec<OsString>| {
        Vec::from_iter(
            all.into_iter()
                .filter_map(|it| CString::new(it.into_vec()).ok()),
        )
    };
    sys::exec::set_environment(strings(entries));
    limits::set(0, limits::RLIMIT_NOFILE, descriptors)?;
    let command = strings(options.command);
    let inode = |meta: &Metadata| (meta.dev(), meta.ino());
    let is_lost = || {
        executed
            .as_ref()
            .is_some_and(|own| !std::fs::metadata(&file).is_ok_and(|now| inode(&now) == inode(own)))
    };
    // By its name where possible: that becomes the name of the process.
    let mut error = std::io::ErrorKind::NotFound.into();
    if !is_lost() {
        error = sys::exec::replace_by(&file, &command);
    }
    if let Some(held) = held.filter(|_| is_lost()) {
        error = sys::exec::replace_by(held.as_ref(), &command);
    }
    Err(error).with_context(|| format!("execute {} at home", file.display()))
}

fn split(entry: &OsStr) -> Option<(OsString, OsString)> {
    let (name, value) = entry
        .as_bytes()
        .split_at(entry.as_bytes().iter().position(|byte| *byte == b'=')?);
    Some((
        OsStr::from_bytes(name).into(),
        OsStr::from_bytes(&value[1..]).into(),
    ))
}

/// Returns the exit code, or why the task is to start at home.
fn run(task: &Task, options: &Options, inheritance: &mut Inheritance) -> Result<i32, End> {
    if let Some(number) = inheritance.inexact {
        let file = std::fs::read_link(format!("/proc/self/fd/{number}")).unwrap_or_default();
        let file = file.to_string_lossy();
        // Without the number of its inode, which differs each time.
        let kind = file
            .split_once(":[")
            .filter(|(kind, _)| !kind.starts_with("anon"))
            .map_or(&*file, |(kind, _)| kind);
        return Err(End::Refused(format!(
            "its descriptor {number} cannot cross: {kind}"
        )));
    }
    let deputy = requests::connect(&task.container).or(Err(End::Lost))?;
    let job = Job::start(options, inheritance, deputy, (None, u32::MAX));
    // After an error the task may be running.
    let mut job = job
        .unwrap_or_else(|error| {
            untold::say(&[format!("{error:#}")]);
            sys::process::exit_now(crate::shared::job::FAILED)
        })
        .ok_or(End::Lost)?;
    match job.follow(inheritance) {
        Some(Reply::Failed(why)) if !job.has_arrived => Err(End::Refused(why)),
        Some(Reply::Lost(_)) if !job.has_arrived => Err(End::Lost),
        Some(Reply::Ended(outcome)) => {
            let status = outcome.exit.status;
            if libc::WIFSIGNALED(status)
                && libc::WTERMSIG(status) == libc::SIGILL
                && !job.has_arrived
            {
                return Err(End::Illegal);
            } else if libc::WEXITSTATUS(status) == NOT_FOUND && inheritance.spec.has_lost_file() {
                if !job.has_arrived {
                    return Err(End::Refused(LOST_FILE.to_owned()));
                }
                let name = options.command.first().cloned().unwrap_or_default();
                untold::say(&[format!(
                    "{} may not have started: {LOST_FILE}",
                    name.display()
                )]);
            }
            inheritance.take_offsets(&outcome.exit.offsets);
            untold::say(&outcome.problems);
            let used = Used {
                usage: outcome.exit.usage,
                round_trips: outcome.misses,
                sent_bytes: outcome.sent_bytes,
                received_bytes: outcome.received_bytes,
            };
            tell(task, &End::Ran(Box::new(used)));
            Ok(job.end_as(&outcome))
        }
        lost => {
            tell(task, &End::Lost);
            job.die(lost)
        }
    }
}

/// Tells the home proxy of the `end`. Without that, only figures and reasons are missing.
fn tell(task: &Task, end: &End) {
    for _ in 0..ATTEMPTS {
        match Client::of_job(task.proxy)
            .ok()
            .flatten()
            .map(|proxy| proxy.end_task(end))
        {
            Some(Err(_)) => std::thread::sleep(PAUSE),
            _ => return,
        }
    }
}
