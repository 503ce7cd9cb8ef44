//! The leader of a job's session, in the place of the user's shell: it starts the command, serves the
//! [console](crate::shared::console), and reports how the command ends.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::poll::PollFlags;
use nix::unistd::{Pid, getpgrp, setpgid, setsid};
use serde::{Deserialize, Serialize};
use sys::process::{self, Side};
use sys::signal_sets::{self, Pending};

use super::fetch::{self, Saved};
use super::pty::Pty;
use super::results::Results;
use super::{command, root, task};
use crate::host::handlers;
use crate::host::loan::Loan;
use crate::shared::console::{Console, FromLeader, ToLeader};
use crate::shared::job::{Exit, Source, Spec, Work};
use crate::shared::{local, threads};

/// The signals that a terminal sends to its foreground group, which need not be the command's.
const OF_TERMINAL: [i32; 3] = [libc::SIGINT, libc::SIGQUIT, libc::SIGTSTP];

/// How long the end of a killed group is waited for, and how often it is looked for.
const KILLED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// What the leader sends on its socket.
#[derive(Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "each is sent at once")]
pub(crate) enum Report {
    /// The job has this session. Comes with the listener of its [calls](crate::host::calls).
    Leads(i32),
    /// The command of a detached job has been executed.
    Executed,
    /// It has ended, and other processes run on.
    Outlived,
    /// The command has stopped, or continues.
    IsStopped(bool),
    /// The console is closed. This process group, or else each process, is stopped, and is killed when the runtime has
    /// answered.
    Abandoned(Option<i32>),
    Ended(Result<Exit, String>),
}

struct Leader {
    command: i32,
    /// `None`: mosexec has gone.
    console: Option<Console>,
    /// A detached job has its container to itself, and consists of all processes there.
    is_detached: bool,
    /// The saved changes, if it fetches them.
    fetched: Option<Saved>,
    is_abandoned: bool,
    pty: Option<Pty>,
    /// The files that were opened by their paths.
    reopened: Vec<File>,
    results: Results,
}

/// Reports that the job cannot start.
pub(crate) fn refuse(socket: &UnixStream, why: String) {
    // It fails only while the container ends.
    let _ = local::send(socket, &Report::Ended(Err(why)), &[]);
}

/// Takes the job's [`Spec`], streams and saved changes from `socket`, and runs it. Its terminal gets this `master`.
/// Returns the exit code. All signals are blocked.
pub(crate) fn run(socket: &UnixStream, master: Option<File>, loan: &Loan) -> i32 {
    match Leader::start(socket, master, loan) {
        // No refusal: the command has begun, and home might run it again.
        Ok(leader) => leader.is_some_and(|it| it.lead(socket).is_err()).into(),
        Err(error) => {
            refuse(socket, format!("{error:#}"));
            1
        }
    }
}

pub(super) fn reopen(path: &std::ffi::OsStr, flags: i32, offset: u64) -> anyhow::Result<File> {
    let access = flags & libc::O_ACCMODE;
    let opened = File::options()
        .read(access != libc::O_WRONLY)
        .write(access != libc::O_RDONLY)
        .custom_flags(flags)
        .open(path);
    let mut file =
        opened.with_context(|| format!("open {}, which the command inherits", path.display()))?;
    if offset > 0 {
        file.seek(std::io::SeekFrom::Start(offset))?;
    }
    Ok(file)
}

impl Leader {
    /// `None`: the job is a task, which needs no leader.
    fn start(
        socket: &UnixStream,
        master: Option<File>,
        loan: &Loan,
    ) -> anyhow::Result<Option<Leader>> {
        nix::sys::prctl::set_name(c"homenode-leader")?;
        let ((mut spec, terms), streams): ((Spec, _), _) =
            local::receive(socket).context("receive the job")?;
        if spec.work == Work::Task {
            return task::start(socket, spec, streams).map(|()| None);
        }
        ensure!(
            spec.work != Work::Keeper || task::is_possible(),
            "it can run no tasks, because a user can mount no overlay there: that needs Linux 5.11"
        );
        let mut streams = streams.into_iter();
        let mut next_stream = || streams.next().context("a stream is missing");
        let mut console = Console::new(next_stream()?.into())?;
        let calls = handlers::trap(process::ids(), loan).context("install a seccomp filter")?;
        local::send(socket, &Report::Leads(setsid()?.as_raw()), &[calls.as_fd()])?;
        drop(calls);
        root::show(loan)?;
        loan.adapt(&mut spec.environment);
        let results = Results::expect(&spec, loan);
        let (work, is_detached) = (spec.work, spec.work == Work::Detach);
        if is_detached {
            nix::sys::prctl::set_child_subreaper(true)?;
        }
        let pty = spec
            .terminal
            .as_ref()
            .map(|terminal| Pty::open(terminal, master))
            .transpose()
            .context("make a pseudoterminal")?;
        std::env::set_current_dir(&spec.directory)
            .with_context(|| format!("enter {}", spec.directory.display()))?;
        let (mut files, mut reopened) = (Vec::<OwnedFd>::new(), Vec::new());
        for file in &spec.files {
            files.push(match &file.source {
                Source::Stream(_) | Source::Ahead(_) => next_stream()?,
                Source::Tokens(_) | Source::Held(..) => bail!("the job has a descriptor of a task"),
                Source::Terminal => pty
                    .as_ref()
                    .context("a terminal is missing")?
                    .slave()
                    .try_clone()?
                    .into(),
                Source::Path {
                    path,
                    flags,
                    offset,
                } => {
                    let file = reopen(path, *flags, *offset)?;
                    reopened.push(file.try_clone()?);
                    file.into()
                }
            });
        }
        let saved = Saved {
            files: streams.map(File::from).collect(),
            terms,
        };
        // Both sides make the group, so that it exists whichever runs first. EACCES: the command has been executed.
        let enter_group = |pid: i32| _ = setpgid(Pid::from_raw(pid), Pid::from_raw(0));
        let exec = is_detached.then(std::io::pipe).transpose()?;
        let command = match process::fork().context("fork")? {
            Side::Parent(pid) => pid,
            Side::Child => {
                enter_group(0);
                pty.inspect(|pty| pty.give_to(getpgrp()));
                let code = command::execute(spec, files, &saved);
                // The leader is waiting for it.
                let _ = exec.map(|(_, mut failure)| failure.write_all(&[0]));
                process::exit_now(code)
            }
        };
        enter_group(command);
        console.send(&FromLeader::Begun);
        if let Some((mut failure, of_child)) = exec {
            drop(of_child);
            if failure.read(&mut [0])? == 0 {
                local::send(socket, &Report::Executed, &[])?;
            }
        }
        Ok(Some(Leader {
            command,
            console: Some(console),
            is_detached,
            fetched: (work == Work::Fetch).then_some(saved),
            is_abandoned: false,
            pty,
            reopened,
            results,
        }))
    }

    fn lead(mut self, socket: &UnixStream) -> anyhow::Result<()> {
        std::env::set_current_dir("/")?;
        let children = Pending::open(signal_sets::of(libc::SIGCHLD))?;
        let status = loop {
            children.take();
            match signal_sets::changed_child_also(libc::WCONTINUED)? {
                // An orphan of a detached job.
                Some((pid, _)) if pid != self.command => {}
                Some((_, status)) if libc::WIFSTOPPED(status) => {
                    local::send(socket, &Report::IsStopped(true), &[])?;
                    self.tell(&FromLeader::Stopped(libc::WSTOPSIG(status)))
                }
                Some((_, status)) if libc::WIFCONTINUED(status) => {
                    local::send(socket, &Report::IsStopped(false), &[])?
                }
                Some((_, status)) => break status,
                None => self.serve(&children, socket),
            }
        };
        if self.is_detached {
            self.await_orphans(&children, socket)?;
        }
        self.fetched
            .take()
            .filter(|_| libc::WIFSIGNALED(status))
            .inspect(fetch::tidy_up);
        let since = Instant::now();
        while self.is_abandoned
            && signal_sets::kill(-self.command, 0).is_ok()
            && since.elapsed() < KILLED_WITHIN
        {
            std::thread::sleep(LOOK_EVERY);
        }
        if let Some(pty) = &mut self.pty {
            // Otherwise the end of this process would hang up on those that the command has left.
            pty.give_to(getpgrp());
            pty.drain().iter().for_each(|message| {
                self.console
                    .iter_mut()
                    .for_each(|console| console.send(message))
            });
        }
        while let Some(console) = self.console.as_mut().filter(|console| console.has_unsent()) {
            threads::poll([Some(console.events())], None);
            self.console
                .take_if(|console| console.exchange::<ToLeader>().is_none());
        }
        self.console = None;
        let offsets = self
            .reopened
            .drain(..)
            .map(|mut file| file.stream_position().ok())
            .collect();
        let mut exit = Exit {
            status,
            usage: process::usage_of_children(),
            offsets,
            ..Exit::default()
        };
        self.results.bring(&mut exit);
        local::send(socket, &Report::Ended(Ok(exit)), &[])?;
        self.pty.into_iter().for_each(Pty::outlast_writers);
        Ok(())
    }

    /// Serves a detached job whose command has ended, until no other process is left.
    fn await_orphans(&mut self, children: &Pending, socket: &UnixStream) -> std::io::Result<()> {
        let mut report = Some(Report::Outlived);
        loop {
            children.take();
            match signal_sets::changed_child() {
                Ok(Some(_)) => {}
                Ok(None) if let Some(report) = report.take() => local::send(socket, &report, &[])?,
                Ok(None) => self.serve(children, socket),
                // ECHILD.
                Err(_) => return Ok(()),
            }
        }
    }

    fn tell(&mut self, message: &FromLeader) {
        self.console
            .iter_mut()
            .for_each(|console| console.send(message));
    }

    /// Waits for something to do, and does it.
    fn serve(&mut self, children: &Pending, socket: &UnixStream) {
        let has_room = !self.console.as_ref().is_some_and(Console::has_unsent);
        let output = self.pty.as_ref().filter(|_| has_room).map(Pty::events);
        let files = [
            Some((children.as_fd(), PollFlags::POLLIN)),
            self.console.as_ref().map(Console::events),
            output,
        ];
        let [_, _, output] = threads::poll(files, self.pty.as_ref().and_then(Pty::patience));
        match self.console.as_mut().map(Console::exchange) {
            Some(Some(messages)) => messages.into_iter().for_each(|message| self.obey(message)),
            Some(None) => {
                // mosexec has been killed, and stands for the command.
                self.console = None;
                let order = |signal| ToLeader::Signal {
                    signal,
                    is_for_group: true,
                };
                self.obey(order(libc::SIGSTOP));
                let group = Some(self.command).filter(|_| !self.is_detached);
                // It fails only while the container ends.
                let _ = local::send(socket, &Report::Abandoned(group), &[])
                    .and_then(|()| local::receive::<()>(socket));
                self.obey(order(libc::SIGKILL));
                self.is_abandoned = true;
            }
            None => {}
        }
        if let Some(pty) = &mut self.pty {
            let messages = [
                pty.feed(),
                (!output.is_empty()).then(|| pty.read()).flatten(),
            ];
            messages
                .iter()
                .flatten()
                .for_each(|message| self.tell(message));
        }
    }

    fn obey(&mut self, message: ToLeader) {
        match message {
            ToLeader::Typed(bytes) => self
                .pty
                .iter_mut()
                .for_each(|pty| pty.queue(bytes.to_vec())),
            ToLeader::Resize(size) => self.pty.iter().for_each(|pty| pty.resize(size)),
            ToLeader::HangUp => self.pty = None,
            // It reaches all but the init and this process. ESRCH: there is no other.
            ToLeader::Signal { signal, .. } if self.is_detached => {
                _ = signal_sets::kill(-1, signal)
            }
            ToLeader::Signal {
                signal,
                is_for_group,
            } => {
                let foreground = self
                    .pty
                    .as_ref()
                    .filter(|_| OF_TERMINAL.contains(&signal))
                    .and_then(Pty::foreground);
                let target = if is_for_group {
                    -foreground.unwrap_or(self.command)
                } else {
                    self.command
                };
                // ESRCH: the command has left its group, and then stands for it.
                let _ = signal_sets::kill(target, signal)
                    .or_else(|_| signal_sets::kill(self.command, signal));
            }
        }
    }
}
