//! A job that a deputy has taken. mosexec serves its console, and passes its signals on.

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::poll::PollFlags;

use super::Options;
use super::inherit::Inheritance;
use super::report::{self, Waits};
use super::signals::{self, Signals};
use super::terminal::Terminal;
use crate::shared::console::{Console, FromLeader, ToLeader};
use crate::shared::job::NOT_WRITTEN;
use crate::shared::requests::{self, Outcome, Reply, Request, Started};
use crate::shared::{dirty_list, local, threads, untold, view};

/// The signals that end a job whose host is silent.
pub(super) const ENDING: [i32; 4] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM];
/// How long after such a signal mosexec still waits for a start, or for the changes of a command that has ended.
const GRACE: Duration = Duration::from_secs(1);

pub(super) struct Job {
    /// Each is `None` when it has ended.
    deputy: Option<UnixStream>,
    console: Option<Console>,
    signals: Signals,
    terminal: Option<Terminal>,
    waits: Waits,
    pub(super) started: Started,
    /// The files that the deputy is writing.
    dirty_list: File,
    /// Whether its command has been started.
    pub(super) has_begun: bool,
    /// The signals that the command has inherited as ignored.
    ignored: u64,
    /// Set while the user knows that the host is silent.
    silent_since: Option<Instant>,
    /// The last of the [`ENDING`] signals, and its time.
    interrupt: Option<(i32, Instant)>,
    /// The first of those that has come after the command's end.
    dismissal: Option<(i32, Instant)>,
    /// The deputy's last word.
    last: Option<Reply>,
}

/// Returns the first reply of a `deputy`. A signal for the job waits for that only briefly: then the signals are
/// `blocked` as before, so it ends this process, and the deputy starts nothing for a client that has gone.
fn await_start(deputy: &UnixStream, blocked: u64) -> std::io::Result<(Reply, Vec<OwnedFd>)> {
    let ending: u64 = ENDING.into_iter().map(sys::signal_sets::of).sum();
    while threads::poll([Some((deputy.as_fd(), PollFlags::POLLIN))], Some(GRACE))[0].is_empty() {
        sys::signal_sets::block(sys::signal_sets::block(signals::CAUGHT & !ending | blocked));
    }
    local::receive(deputy)
}

impl Job {
    /// Gives a job to a `deputy`, on the terms of [`Request::Run`]. `None`: that has not taken it.
    pub(super) fn start(
        options: &Options,
        inheritance: &Inheritance,
        deputy: UnixStream,
        (linger, jobs_max): (Option<Duration>, u32),
    ) -> anyhow::Result<Option<Job>> {
        let (console, of_deputy) = UnixStream::pair().context("make a socket")?;
        let spec = Box::new(inheritance.spec.clone());
        let request = Request::Run {
            spec,
            linger,
            jobs_max,
        };
        let shared_memory = view::open_shared_memory();
        let files = [of_deputy.as_fd()].into_iter().chain(inheritance.streams());
        let files = Vec::from_iter(files.chain(shared_memory.as_ref().map(AsFd::as_fd)));
        // From here on a signal may be meant for a handler of the job.
        let blocked = sys::signal_sets::block(signals::CAUGHT);
        if let Ok((Reply::Started(started), mut dirty_list)) =
            local::send(&deputy, &request, &files).and_then(|()| await_start(&deputy, blocked))
            && let Some(dirty_list) = dirty_list.pop()
        {
            return Ok(Some(Job {
                deputy: Some(deputy),
                console: Some(Console::new(console)?),
                signals: Signals::catch(0).context("prepare for signals")?,
                terminal: None,
                waits: Waits::new(options, &started.host),
                started,
                dirty_list: dirty_list.into(),
                has_begun: false,
                ignored: inheritance.spec.ignored,
                silent_since: None,
                interrupt: None,
                dismissal: None,
                last: None,
            }));
        }
        sys::signal_sets::block(blocked);
        Ok(None)
    }

    /// Returns the name by which other jobs reach its deputy.
    pub(super) fn container(&self) -> anyhow::Result<String> {
        let address = self
            .deputy
            .as_ref()
            .context("the deputy has ended")?
            .peer_addr()?;
        let name = String::from_utf8_lossy(address.as_abstract_name().unwrap_or_default());
        Ok(name.trim_start_matches(requests::NAME).to_owned())
    }

    /// Serves the job until the deputy has told its end, and all output is shown.
    /// Its `inheritance` is released when it cannot start at home any more.
    pub(super) fn follow(&mut self, inheritance: &mut Inheritance) -> Option<Reply> {
        self.terminal = inheritance.take_terminal();
        while self.deputy.is_some()
            || self.console.is_some()
            || self.terminal.as_ref().is_some_and(Terminal::is_busy)
        {
            let is_busy = self.terminal.as_ref().is_some_and(Terminal::is_busy);
            let deputy = self
                .deputy
                .as_ref()
                .map(|deputy| (deputy.as_fd(), PollFlags::POLLIN));
            let console = self
                .console
                .as_ref()
                .map(Console::events)
                .map(|(fd, events)| {
                    (
                        fd,
                        if is_busy {
                            events - PollFlags::POLLIN
                        } else {
                            events
                        },
                    )
                });
            let console = console.filter(|(_, events)| !events.is_empty());
            let wants_input = self.console.is_some();
            let terminal = self
                .terminal
                .as_ref()
                .map(|terminal| terminal.events(wants_input));
            let files = [
                deputy,
                console,
                Some((self.signals.as_fd(), PollFlags::POLLIN)),
                terminal,
            ];
            let patience = self.terminal.as_ref().and_then(Terminal::patience);
            let [deputy, console, _, terminal] =
                threads::poll(files, patience.or(self.dismissal.map(|_| GRACE / 4)));
            self.pass_signals_on();
            if !deputy.is_empty() {
                self.hear_deputy();
            }
            if !console.is_empty() {
                self.hear_leader();
            }
            match self.terminal.as_mut().map(|own| own.serve(terminal)) {
                Some(Ok(Some(message))) => self.tell(&message),
                Some(Err(_)) => {
                    self.terminal = None;
                    self.tell(&ToLeader::HangUp);
                }
                _ => {}
            }
            while let Some(signal) = self.terminal.as_mut().and_then(Terminal::take_stop) {
                self.stop(signal);
            }
            if let Some((signal, _)) = self
                .dismissal
                .filter(|(_, at)| at.elapsed() > GRACE && self.deputy.is_some())
            {
                untold::say(&["the command has ended, and its changes go on arriving until `mosctl containers` shows no job".to_owned()]);
                self.signals.die_of(signal);
            }
            // After a failure the job's streams end with this process.
            let _ = self.has_begun.then(|| inheritance.release());
        }
        self.last.take()
    }

    fn tell(&mut self, message: &ToLeader) {
        self.console
            .iter_mut()
            .for_each(|console| console.send(message));
    }

    fn hear_deputy(&mut self) {
        match self.deputy.as_ref().map(local::receive) {
            Some(Ok((Reply::Progress(progress, transfer), _))) => {
                self.waits.show(progress, &transfer)
            }
            Some(Ok((Reply::Silent(silence, wait), _))) => {
                let since = Instant::now().checked_sub(silence);
                self.silent_since = Some(since.unwrap_or_else(Instant::now));
                untold::say(&[report::silence(&self.started.host, wait)]);
                self.give_up_if_interrupted();
            }
            Some(Ok((Reply::Approval(line), _))) => untold::say(&[line]),
            Some(Ok((Reply::Back, _))) => {
                let silence = self.silent_since.take().map(|since| since.elapsed());
                let silence = node::host_timeout::shown(silence.unwrap_or_default());
                untold::say(&[format!("{} is back after {silence}", self.started.host)]);
            }
            last => {
                (self.last, self.deputy) =
                    (last.and_then(Result::ok).map(|(reply, _)| reply), None);
                // The container lives on for other jobs.
                if self.unheard_interrupt().is_some() {
                    self.console = None;
                }
            }
        }
    }

    fn hear_leader(&mut self) {
        let Some(messages) = self.console.as_mut().and_then(Console::exchange) else {
            self.console = None;
            return;
        };
        for message in messages {
            match (&mut self.terminal, message) {
                (_, FromLeader::Begun) => self.has_begun = true,
                (Some(terminal), message) => terminal.queue(message),
                (None, FromLeader::Stopped(signal)) => self.stop(signal),
                (None, _) => {}
            }
        }
    }

    /// Returns whether SIGCONT was among them.
    fn pass_signals_on(&mut self) -> bool {
        let mut has_continued = false;
        while let Some((signal, is_for_group)) = self.signals.take() {
            has_continued |= signal == libc::SIGCONT;
            if let Some(size) = self
                .terminal
                .as_ref()
                .filter(|_| [libc::SIGWINCH, libc::SIGCONT].contains(&signal))
                .and_then(Terminal::size)
            {
                self.tell(&ToLeader::Resize(size));
            }
            if ENDING.contains(&signal) && self.ignored & sys::signal_sets::of(signal) == 0 {
                self.interrupt = Some((signal, Instant::now()));
                if !self.give_up_if_interrupted() && self.console.is_none() {
                    self.dismissal = self.dismissal.or(self.interrupt);
                }
            }
            if self.silent_since.is_some() && signal == libc::SIGTSTP {
                // The host would hear of it too late.
                self.signals.stop(signal);
            } else if signal != libc::SIGWINCH || self.terminal.is_none() {
                self.tell(&ToLeader::Signal {
                    signal,
                    is_for_group,
                });
            }
        }
        has_continued
    }

    /// Returns the signal by which the user has tried to end the job since the host fell silent.
    fn unheard_interrupt(&self) -> Option<i32> {
        let (signal, at) = self.interrupt?;
        // The host's last words may have crossed the signal on their way.
        (at + GRACE >= self.silent_since?).then_some(signal)
    }

    fn give_up_if_interrupted(&self) -> bool {
        let deputy = self.unheard_interrupt().and(self.deputy.as_ref());
        deputy.is_some_and(|deputy| deputy.shutdown(std::net::Shutdown::Write).is_ok())
    }

    /// Stops as the command has, until somebody lets it continue.
    fn stop(&mut self, signal: i32) {
        self.signals.stop(signal);
        // The kernel does not stop a group that no shell could continue.
        if !self.pass_signals_on() {
            self.tell(&ToLeader::Signal {
                signal: libc::SIGCONT,
                is_for_group: true,
            });
        }
    }

    /// Returns the exit code for an `outcome`, or dies of its signal.
    pub(super) fn end_as(&mut self, outcome: &Outcome) -> i32 {
        let status = outcome.exit.status;
        if libc::WIFSIGNALED(status) {
            self.signals.die_of(libc::WTERMSIG(status));
        }
        match libc::WEXITSTATUS(status) {
            0 if !outcome.problems.is_empty() => NOT_WRITTEN,
            code => code,
        }
    }

    /// Ends as a process does whose node is lost. The deputy may have said a `last` word.
    pub(super) fn die(&mut self, last: Option<Reply>) -> ! {
        if let Some(Reply::Lost(lines)) = last {
            untold::say(&lines);
        } else {
            untold::say(&[format!(
                "the job has ended with its deputy here, and its latest changes of files may be missing: {}",
                self.started.how_to_fetch
            )]);
            untold::say(&untold::incomplete(&dirty_list::repair(
                &self.dirty_list,
                "/".as_ref(),
            )));
        }
        self.signals
            .die_of(self.unheard_interrupt().unwrap_or(libc::SIGKILL))
    }
}
