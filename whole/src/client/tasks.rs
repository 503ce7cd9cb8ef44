//! mosexec as a home proxy starts it for `--tasks`: it stands for a task, or keeps a container for tasks.

mod commit;
mod runs;

use std::ffi::{CString, OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::Seek;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use nix::unistd::{getpgrp, getppid, getsid};
use node::api::job::{Client, shown};
use node::api::task::{self, Dropped, End, Keeper, Task, Used};
use sys::{limits, signal_sets};

use super::inherit::Inheritance;
use super::running::ENDING;
use super::signals::{self, Signals};
use super::{Options, Wanted};
use crate::shared::job::{NOT_WRITTEN, Work};
use crate::shared::transaction::{self, Terms};
use crate::shared::{clock, untold};
use commit::{Commit, Failure};

/// Attempts to reach the home proxy, which serves only a few at once, and the pause between them.
const ATTEMPTS: u32 = 100;
const PAUSE: Duration = Duration::from_millis(2);

/// The units of one compiler differ by a factor of a hundred, but few of them take longer than the first.
const PATIENCE_MIN: Duration = Duration::from_secs(60);
const PATIENCE_FACTOR: u32 = 10;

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
        confined: keeper.confined,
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
    // A confined process can open that path, but not execute it.
    let opened =
        (held.as_ref().filter(|_| task.writable.is_some())).and_then(|it| File::open(it).ok());
    let held = (opened
        .as_ref()
        .map(|it| format!("/proc/self/fd/{}", it.as_raw_fd())))
    .or(held);
    let executed = held.as_ref().and_then(|held| std::fs::metadata(held).ok());
    let inode = |meta: &Metadata| (meta.dev(), meta.ino());
    let is_lost = || {
        (executed.as_ref())
            .is_some_and(|own| !std::fs::metadata(&file).is_ok_and(|now| inode(&now) == inode(own)))
    };
    let (began, parent) = (clock::now(), getppid());
    let terms = Terms {
        file: file.clone(),
        pid: std::process::id().cast_signed(),
        parent: parent.as_raw(),
        group: getpgrp().as_raw(),
        session: getsid(None)?.as_raw(),
        patience: PATIENCE_MIN.saturating_add(task.usual.saturating_mul(PATIENCE_FACTOR)),
        began,
        writable: task.writable.clone(),
    };
    let mut attempt = Attempt {
        task,
        sent: 0,
        cpu: Duration::ZERO,
    };
    let blocked = signal_sets::block(signals::CAUGHT);
    signal_sets::block(signals::CAUGHT & !stops() | blocked);
    let end = match &mut inheritance {
        Ok(inheritance) => {
            inheritance.spec.task = Some(terms);
            match attempt.run(inheritance, began, || is_lost() || getppid() != parent) {
                Ok(Some(code)) => return Ok(code),
                Ok(None) => End::Lost,
                Err(dropped) => End::Dropped(dropped, attempt.cpu),
            }
        }
        Err(error) => End::Dropped(Dropped::by_chance(format!("{error:#}")), attempt.cpu),
    };
    tell(task, &end);
    // The program gets its signals as if they had come at its start.
    for signal in (1..=signal_sets::LAST).filter(|it| attempt.sent & signal_sets::of(*it) != 0) {
        signal_sets::kill(std::process::id().cast_signed(), signal)?;
    }
    signal_sets::block(blocked);
    let strings = |all: Vec<OsString>| {
        Vec::from_iter(
            all.into_iter()
                .filter_map(|it| CString::new(it.into_vec()).ok()),
        )
    };
    sys::exec::set_environment(strings(entries));
    limits::set(0, limits::RLIMIT_NOFILE, descriptors)?;
    let command = strings(options.command);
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

/// Returns the signals that stop and continue this process. The task computes on, but is not committed meanwhile.
fn stops() -> u64 {
    signal_sets::of(libc::SIGTSTP) | signal_sets::of(libc::SIGCONT)
}

/// The run of a task on its host.
struct Attempt<'a> {
    task: &'a Task,
    /// The signals that it has got, and the time that it has used.
    sent: u64,
    cpu: Duration,
}

impl Attempt<'_> {
    /// Returns the exit code if the task is committed. `None`: the host is lost. It `is_lost` when its file or its
    /// parent is gone.
    fn run(
        &mut self,
        inheritance: &Inheritance,
        began: replica::Time,
        is_lost: impl Fn() -> bool,
    ) -> Result<Option<i32>, Dropped> {
        if let Some(number) = inheritance.inexact {
            let file = std::fs::read_link(format!("/proc/self/fd/{number}")).unwrap_or_default();
            let file = file.to_string_lossy();
            // Without the number of its inode, which differs each time.
            let kind = file
                .split_once(":[")
                .filter(|(kind, _)| !kind.starts_with("anon"))
                .map_or(&*file, |(kind, _)| kind);
            return Err(Dropped::by_chance(format!(
                "its descriptor {number} cannot cross: {kind}"
            )));
        }
        let mut signals = Signals::catch(stops())?;
        let Some((outcome, mut stream)) =
            runs::follow(self.task, inheritance, (&mut signals, &mut self.sent))?
        else {
            return Ok(None);
        };
        self.cpu = outcome.exit.cpu();
        stream.rewind()?;
        let transaction = transaction::read(&stream)?.map_err(|it| Dropped {
            why: shown(&it.why),
            ..it
        })?;
        if is_lost() {
            return Err(Dropped::by_chance("its file or its parent is gone"));
        } else if self.task.writable.is_some() && transaction.status != 0 {
            // Home's supervisor tells the user what a failing program has been denied.
            return Err(Dropped::by_chance("it has failed under --confine"));
        }
        let commit = Commit {
            inheritance,
            transaction: &transaction,
            stream: &stream,
            began,
        };
        let problem = match commit.run(self.task.proxy) {
            Ok(()) => None,
            Err(Failure::Dropped(dropped)) => return Err(dropped),
            Err(Failure::Partial(why)) => Some(why),
        };
        let used = Used {
            usage: outcome.exit.usage,
            round_trips: outcome.misses,
            sent_bytes: outcome.sent_bytes,
            received_bytes: outcome.received_bytes,
        };
        tell(self.task, &End::Ran(Box::new(used)));
        // A reader that never reads must not make this process immortal.
        if !transaction.output.is_empty() {
            let ending: u64 = ENDING
                .into_iter()
                .chain([libc::SIGPIPE])
                .map(signal_sets::of)
                .sum();
            signal_sets::block(signals::CAUGHT & !stops() & !ending | inheritance.spec.blocked);
        }
        let status = transaction.status;
        if let Some(why) =
            problem.or_else(|| Some(format!("its output is lost: {}", commit.show().err()?)))
        {
            let name = inheritance
                .spec
                .command
                .first()
                .cloned()
                .unwrap_or_default();
            untold::say(&[format!(
                "{} has only had a part of its effects: {why}",
                name.display()
            )]);
            return Ok(Some(NOT_WRITTEN));
        } else if libc::WIFSIGNALED(status) {
            signals.die_of(libc::WTERMSIG(status));
        }
        Ok(Some(libc::WEXITSTATUS(status)))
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
