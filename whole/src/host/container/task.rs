//! A task, which runs apart: in namespaces of its own, on private layers over the replica, and with its output held.
//!
//! Its *supervisor* has the pid of its parent at home. It judges the task's calls, and in the end sends home a
//! [transaction](crate::shared::transaction), or why the task is dropped. Nothing enters the replica's log.

mod calls;
mod changes;
mod held;
mod layers;
mod pace;
mod view;

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use anyhow::Context;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use node::api::task::Dropped;
use sys::process::{self, Side};
use sys::seccomp::Listener;
use sys::signal_sets::{self, Pending};
use sys::{limits, proc_text};

use super::command;
use super::init::PID_MIN;
use super::leader::Report;
use crate::host::processes::SIGNALLED;
use crate::shared::console::{Console, ToLeader};
use crate::shared::job::{Exit, Spec};
use crate::shared::local;
use crate::shared::transaction::{self, Terms, Transaction};
use calls::Judge;
use changes::{Content, Plan};
use held::Descriptors;
use pace::Pace;
use view::View;

/// Whether this container can have tasks. Before Linux 5.11 a user can mount no overlay.
pub(super) fn is_possible() -> bool {
    process::succeeds_apart(|| {
        unshare(CloneFlags::CLONE_NEWNS).is_ok()
            && View::new(Default::default())
                .is_ok_and(|mut view| view.find(0, "/dev/shm".as_ref(), true).is_ok())
    })
}

/// Starts the task of a leader, with its `streams`. The supervisor reports the end on the leader's `socket`.
pub(super) fn start(socket: &UnixStream, spec: Spec, streams: Vec<OwnedFd>) -> anyhow::Result<()> {
    let terms = spec.task.clone().context("the task has no terms")?;
    let [console, stream] = streams.try_into().ok().context("a stream is missing")?;
    let namespaces = libc::CLONE_NEWNS | libc::CLONE_NEWPID;
    if let Side::Parent(_) = process::fork_into(namespaces).context("make namespaces")? {
        return Ok(());
    }
    let mut view = View::new(terms.began).context("mount the task's /proc")?;
    view.writable.clone_from(&terms.writable);
    if terms.parent != 1
        && let Side::Parent(supervisor) = fork_as(terms.parent)?
    {
        drop((console, stream));
        // All processes of the task end with this one.
        process::exit_now(process::wait_for(supervisor).is_err().into())
    }
    let (mut stream, mut contents) = (File::from(stream), Vec::new());
    let verdict = supervise(spec, &terms, view, console.into()).map(|(transaction, all)| {
        contents = all;
        transaction
    });
    // ESRCH: there is no other process.
    let _ = signal_sets::kill(-1, libc::SIGKILL);
    while nix::sys::wait::wait().is_ok() {}
    transaction::write(&verdict, &stream)?;
    (contents.into_iter()).try_for_each(|content: Content| content.copy_to(&mut stream))?;
    drop(stream);
    let exit = Exit {
        usage: process::usage_of_children(),
        ..Exit::default()
    };
    Ok(local::send(socket, &Report::Ended(Ok(exit)), &[])?)
}

fn set_next_pid(pid: i32) -> io::Result<()> {
    std::fs::write("/proc/sys/kernel/ns_last_pid", (pid - 1).to_string())
}

fn fork_as(pid: i32) -> anyhow::Result<Side> {
    set_next_pid(pid).with_context(|| format!("choose the pid {pid}"))?;
    match process::fork()? {
        Side::Parent(other) if other != pid => anyhow::bail!("the host has no pid {pid}"),
        side => Ok(side),
    }
}

/// Returns an id for the first child of the task with this `pid`. It is far from those that home gives out now, so that
/// names such as `report.$$` do not collide.
fn pid_of_children(pid: i32) -> i32 {
    let limit = proc_text::read("/proc/sys/kernel/pid_max").unwrap_or_default();
    let count = limit.trim().parse().unwrap_or(32_768) - PID_MIN;
    let distance = count / 4 + (RandomState::new().hash_one(0) % (count as u64 / 2)) as i32;
    PID_MIN + (pid + distance) % count
}

/// Starts the command with these `files`, and returns the listener for its calls.
fn launch(spec: Spec, terms: &Terms, files: Vec<OwnedFd>) -> anyhow::Result<Listener> {
    let (socket, of_command) = UnixStream::pair()?;
    if let Side::Child = fork_as(terms.pid)? {
        let listener = calls::trap();
        if let Ok(()) = listener.and_then(|it| local::send(&of_command, &(), &[it.as_fd()])) {
            command::execute(spec, files, &Default::default());
        }
        // Home gets the same error, and tells it as natively.
        let _ = signal_sets::kill(terms.pid, libc::SIGKILL);
        process::exit_now(1)
    }
    drop(of_command);
    set_next_pid(pid_of_children(terms.pid))?;
    let listener = local::receive::<()>(&socket).map(|(_, mut files)| files.pop());
    let listener = listener.ok().flatten();
    Ok(Listener::polled(
        listener.context("install a seccomp filter")?,
    ))
}

/// Returns how many processes this machine has killed for lack of memory.
fn kills_for_memory() -> Option<String> {
    let counters = proc_text::read("/proc/vmstat").ok()?;
    proc_text::status_field(&counters, "oom_kill ").map(str::to_owned)
}

/// Runs the task until its last process has ended.
fn supervise(
    spec: Spec,
    terms: &Terms,
    mut view: View,
    console: UnixStream,
) -> Result<(Transaction, Vec<Content>), Dropped> {
    nix::sys::prctl::set_child_subreaper(true).map_err(io::Error::from)?;
    nix::unistd::setsid().map_err(io::Error::from)?;
    limits::raise(0, limits::RLIMIT_NOFILE, limits::UNLIMITED)?;
    let directory = &PathBuf::from(&spec.directory);
    view.find(0, directory, true)?;
    std::env::set_current_dir(directory)?;
    view.execute(0, &directory.join(&terms.file))?;
    let (mut descriptors, files) = Descriptors::open(&spec, &mut view)?;
    let children = Pending::open(signal_sets::of(libc::SIGCHLD))?;
    let (mut console, kills) = (Console::new(console)?, kills_for_memory());
    let listener = launch(spec, terms, files)
        .map_err(|error| Dropped::by_chance(format!("it could not start: {error:#}")))?;
    let (mut judge, mut pace) = (
        Judge::new(terms, view, directory),
        Pace::new(terms.patience),
    );
    let (mut status, mut sent) = (None, 0);
    let status = 'running: loop {
        let own = [listener.as_fd(), children.as_fd(), console.events().0];
        let files = own.into_iter().chain(descriptors.outputs());
        let mut files = Vec::from_iter(files.map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
        let timeout = PollTimeout::try_from(pace.until_sample()).unwrap_or(PollTimeout::ZERO);
        poll(&mut files, timeout).map_err(io::Error::from)?;
        let is_ready = |file: &PollFd<'_>| file.any() == Some(true);
        let [calls, ends, orders] = [0, 1, 2].map(|index| is_ready(&files[index]));
        if files[3..].iter().any(is_ready) {
            descriptors.drain()?;
        }
        if calls {
            judge.serve(&listener, &descriptors)?;
            judge.check_interruptions(sent)?;
        }
        if orders {
            let all = console
                .exchange()
                .ok_or(Dropped::by_chance("it is killed"))?;
            for order in all {
                if let ToLeader::Signal {
                    signal,
                    is_for_group,
                } = order
                {
                    sent |= signal_sets::of(signal);
                    // ESRCH: it has ended.
                    let _ = signal_sets::kill(if is_for_group { 0 } else { terms.pid }, signal);
                }
            }
        }
        while ends && let (_, changed) = (children.take(), signal_sets::changed_child()) {
            match changed {
                Ok(Some((pid, code))) if pid == terms.pid && !libc::WIFSTOPPED(code) => {
                    status = Some(code)
                }
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) => break 'running status.ok_or(error)?,
            }
        }
        if pace.until_sample().is_zero() {
            let written = descriptors.check()? + judge.view.layers.written_bytes()?;
            pace.sample(written, written > 0 || judge.view.has_changes())?;
        }
    };
    if Pending::open(signal_sets::of(SIGNALLED))?.take().is_some() {
        sent = u64::MAX;
    }
    judge.check_interruptions(sent)?;
    // The host may be the cause, and a core file belongs at home.
    if libc::WIFSIGNALED(status) && signal_sets::of(libc::WTERMSIG(status)) & sent == 0 {
        let why = format!("it has died of signal {}", libc::WTERMSIG(status));
        return Err(Dropped::by_chance(why));
    } else if status != 0 && kills != kills_for_memory() {
        return Err(Dropped::by_chance("its host was short of memory"));
    }
    let (observed, touched) = judge.view.conclude();
    let (files, streams) = descriptors.conclude()?;
    let mut plan = Plan::of(&judge.view.layers, touched, files)?;
    let (output, held): (Vec<_>, Vec<_>) = streams.into_iter().unzip();
    pace::check_size(plan.steps.iter().chain(&output).map(|it| it.bytes()).sum())?;
    plan.contents.extend(held);
    let transaction = Transaction {
        status,
        observed,
        steps: plan.steps,
        output,
        is_synced: judge.is_synced,
    };
    Ok((transaction, plan.contents))
}
