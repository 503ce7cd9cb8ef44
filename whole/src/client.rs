//! mosexec under `--whole`. It stands for the command at home: it has its pid and its terminal, and ends as the command has.

mod hosts;
mod inherit;
mod report;
mod signals;
mod starting;
mod terminal;

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::poll::PollFlags;

use crate::shared::console::{Console, FromLeader, ToLeader};
use crate::shared::job::{NOT_WRITTEN, Work};
use crate::shared::requests::{Reply, Request, Started};
use crate::shared::setup::Confined;
use crate::shared::{journal, local, threads, untold, view};
pub use hosts::Wanted;
use inherit::Inheritance;
use report::Waits;
use signals::Signals;
use terminal::Terminal;

/// Attempts to find a container that does not end at that moment.
const ATTEMPTS: u32 = 10;
/// The signals that end a job whose host is silent.
const ENDING: [i32; 4] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM];

/// What the user asks for.
#[derive(Debug)]
pub struct Options {
    /// What the job does.
    pub work: Work,
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// The host.
    pub wanted: Wanted,
    /// The directory of Homenode's programs.
    pub programs: PathBuf,
    /// For how long the container waits for the next job.
    pub linger: Duration,
    /// Seconds for which a silent host is waited for, if an option sets that.
    pub timeout_s: Option<u64>,
    /// What the job may use under `--confine`.
    pub confined: Option<Confined>,
    /// The option `-j`, and its number.
    pub jobs: Option<Option<u32>>,
    /// How often `-v` is given.
    pub verbose: u8,
    /// Whether hints are left out.
    pub is_quiet: bool,
    /// Whether long waits are shown.
    pub shows_progress: bool,
    /// Whether a report is printed at the end.
    pub report: bool,
    /// The file for statistics; `-` is standard error.
    pub stats: Option<PathBuf>,
}

/// Whether this process belongs to a whole job.
pub fn is_within() -> bool {
    nix::sys::statfs::statfs("/")
        .is_ok_and(|root| root.filesystem_type() == nix::sys::statfs::FUSE_SUPER_MAGIC)
        && sys::proc_text::read("/proc/1/comm").is_ok_and(|name| name == "homenode-init\n")
}

/// Runs the job. Returns its exit code, or dies of the job's signal. Call it before there are threads.
///
/// # Errors
/// Why the command has not been started, and what to do.
pub fn run(options: &Options) -> anyhow::Result<i32> {
    let began = Instant::now();
    let mut inheritance = Inheritance::take(options)?;
    let stats = options
        .stats
        .as_deref()
        .map(report::open_statistics)
        .transpose()?;
    let (console, of_deputy) = UnixStream::pair().context("make a socket")?;
    let (deputy, started, journal) = submit(options, &inheritance, &of_deputy)?;
    let signals = Signals::catch().context("prepare for signals")?;
    drop(of_deputy);
    let terminal = inheritance.release()?;
    let starting = began.elapsed();
    report::start(options, &started);
    let waits = Waits::new(options, &started.host);
    let mut job = Job {
        deputy: Some(deputy),
        console: Some(Console::new(console)?),
        signals,
        terminal,
        waits,
        host: started.host.clone(),
        ignored: inheritance.spec.ignored,
        silent_since: None,
        interrupt: None,
        last: None,
    };
    let outcome = match job.follow() {
        Some(Reply::Ended(outcome)) => outcome,
        Some(Reply::Failed(why)) => bail!("--whole on {}: {why}", started.host),
        Some(Reply::Lost(lines)) => job.die(&lines),
        _ => {
            let first = format!(
                "the job has ended with its deputy here, and its latest changes of files may be missing: {}",
                started.how_to_fetch
            );
            job.die(
                &[
                    vec![first],
                    untold::incomplete(&journal::repair(&journal, "/".as_ref())),
                ]
                .concat(),
            )
        }
    };
    inheritance.take_offsets(&outcome.exit.offsets);
    untold::say(&outcome.problems);
    if !options.is_quiet {
        untold::say(&outcome.remarks);
    }
    report::end(
        options,
        &started,
        &outcome,
        (starting, began.elapsed()),
        stats,
    );
    let status = outcome.exit.status;
    if status != 0 || options.verbose > 0 {
        untold::say(&outcome.hints);
    }
    if libc::WIFSIGNALED(status) {
        job.signals.die_of(libc::WTERMSIG(status));
    }
    Ok(match libc::WEXITSTATUS(status) {
        0 if !outcome.problems.is_empty() => NOT_WRITTEN,
        code => code,
    })
}

/// Gives the job to a deputy.
fn submit(
    options: &Options,
    inheritance: &Inheritance,
    console: &UnixStream,
) -> anyhow::Result<(UnixStream, Started, File)> {
    let request = Request::Run {
        spec: Box::new(inheritance.spec.clone()),
        linger: options.linger,
    };
    let shared_memory = view::open_shared_memory();
    let files = [console.as_fd()].into_iter().chain(inheritance.streams());
    let files = Vec::from_iter(files.chain(shared_memory.as_ref().map(AsFd::as_fd)));
    for _ in 0..ATTEMPTS {
        let deputy = hosts::connect(options, &inheritance.spec)?;
        // From here on a signal may be meant for a handler of the job.
        let blocked = sys::signal_sets::block(signals::CAUGHT);
        if let Ok((Reply::Started(started), mut journal)) =
            local::send(&deputy, &request, &files).and_then(|()| local::receive(&deputy))
            && let Some(journal) = journal.pop()
        {
            return Ok((deputy, started, journal.into()));
        }
        sys::signal_sets::block(blocked);
    }
    bail!("the deputy of the container ends again and again: see `mosctl doctor`")
}

struct Job {
    /// Each is `None` when it has ended.
    deputy: Option<UnixStream>,
    console: Option<Console>,
    signals: Signals,
    terminal: Option<Terminal>,
    waits: Waits,
    host: String,
    /// The signals that the command has inherited as ignored.
    ignored: u64,
    /// Set while the user knows that the host is silent.
    silent_since: Option<Instant>,
    /// The last of the [`ENDING`] signals, and its time.
    interrupt: Option<(i32, Instant)>,
    /// The deputy's last word.
    last: Option<Reply>,
}

impl Job {
    /// Serves the job until the deputy has told its end, and all output is shown.
    fn follow(&mut self) -> Option<Reply> {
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
            let [deputy, console, _, terminal] =
                threads::poll(files, self.terminal.as_ref().and_then(Terminal::patience));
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
            Some(Ok((Reply::Progress(progress, sent_bytes), _))) => {
                self.waits
                    .show(progress, sent_bytes, self.console.is_none())
            }
            Some(Ok((Reply::Silent(silence, wait), _))) => {
                let since = Instant::now().checked_sub(silence);
                self.silent_since = Some(since.unwrap_or_else(Instant::now));
                untold::say(&[report::silence(&self.host, wait)]);
                self.give_up_if_interrupted();
            }
            Some(Ok((Reply::Approval(line), _))) => untold::say(&[line]),
            Some(Ok((Reply::Back, _))) => {
                let silence = self.silent_since.take().map(|since| since.elapsed());
                let silence = node::host_timeout::shown(silence.unwrap_or_default());
                untold::say(&[format!("{} is back after {silence}", self.host)]);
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
            }
            let is_given_up = self.give_up_if_interrupted();
            if self.silent_since.is_some() && signal == libc::SIGTSTP {
                // The host would hear of it too late.
                self.signals.stop(signal);
            } else if !is_given_up
                && self.console.is_none()
                && self.deputy.is_some()
                && [libc::SIGINT, libc::SIGQUIT, libc::SIGTERM].contains(&signal)
                && self.waits.is_draining()
            {
                untold::say(&["the command has ended, and its changes go on arriving until `mosctl containers` shows no job".to_owned()]);
                self.signals.die_of(signal);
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
        (at >= self.silent_since?).then_some(signal)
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

    /// Ends as a process does whose node is lost.
    fn die(&mut self, lines: &[String]) -> ! {
        untold::say(lines);
        self.signals
            .die_of(self.unheard_interrupt().unwrap_or(libc::SIGKILL))
    }
}
