//! A job as mosexec describes it, and how it has ended.
#![expect(
    missing_docs,
    reason = "public only for the tests' hostile host and fuzzer"
)]

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sys::terminal::{Modes, Size};

use super::transaction::{Held, Terms};

/// Most bytes of a job's command line and environment.
pub(crate) const WORD_BYTES_MAX: usize = 2 << 20;
/// Most open files that a job inherits.
pub(crate) const FILES_MAX: usize = 1024;
/// Most bytes of an input that is sent [ahead](Source::Ahead).
pub(crate) const INPUT_BYTES_MAX: u64 = 64 << 20;

/// The exit status if Homenode itself fails, as of env(1).
pub(crate) const FAILED: i32 = 125;
/// The exit status if the command is not found, as of env(1).
pub(crate) const NOT_FOUND: i32 = 127;
/// The exit status instead of 0 if home has not taken all changes: `EX_IOERR` of sysexits(3).
pub(crate) const NOT_WRITTEN: i32 = 74;

/// What a job does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// It runs its command.
    Command,
    /// It makes the changes of earlier jobs that did not reach home.
    Fetch,
    /// It drops those.
    Discard,
    /// It runs a program of a job at home, as a transaction.
    Task,
    /// It holds the container open for such parts: see [`Role::Keeper`](node::api::task::Role::Keeper).
    Keeper,
    /// It starts its command as the container's detached job, and ends when that has been executed.
    Detach,
    /// It writes that job's output from this `offset` on, and ends as that job does. See
    /// [`Collector`](crate::life::Collector).
    Attach {
        offset: u64,
        cancels: bool,
        leaves_saved: bool,
    },
    /// It removes that output.
    Forget,
}

impl Work {
    /// Whether it is about the changes that did not reach home.
    pub(crate) fn is_about_saved(self) -> bool {
        matches!(self, Work::Fetch | Work::Discard)
    }

    /// Whether the host's runtime does it, without a process in the container.
    pub(crate) fn is_of_runtime(self) -> bool {
        matches!(self, Work::Attach { .. } | Work::Forget)
    }
}

/// All that the command inherits.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Spec {
    pub work: Work,
    /// What the user calls the host.
    pub host: String,
    pub is_confined: bool,
    pub command: Vec<OsString>,
    /// The patterns of `--bring`.
    pub bring: Vec<node::bring::Wanted>,
    pub task: Option<Terms>,
    pub environment: Vec<(OsString, OsString)>,
    pub directory: OsString,
    pub umask: u32,
    /// Soft and hard limits, by the numbers of getrlimit(2).
    pub limits: Vec<(u64, u64)>,
    pub nice: i32,
    /// Sets of signals, as in [`sys::signal_sets`].
    pub blocked: u64,
    pub ignored: u64,
    pub files: Vec<Inherited>,
    pub terminal: Option<Terminal>,
    /// The numbers of the user's pseudoterminals at home.
    pub terminals: Vec<u32>,
    /// Home's rules of binfmt_misc, if a mount shows them.
    pub interpreters: Option<crate::shared::interpreters::Rules>,
    /// The option `-j`, and its number.
    pub jobs: Option<Option<u32>>,
}

impl Spec {
    /// Describes a job that has no command, and writes to one stream.
    pub(crate) fn of(work: Work) -> Spec {
        Spec {
            work,
            host: String::new(),
            is_confined: false,
            command: Vec::new(),
            bring: Vec::new(),
            task: None,
            environment: Vec::new(),
            directory: "/".into(),
            umask: 0o022,
            limits: Vec::new(),
            nice: 0,
            blocked: 0,
            ignored: 0,
            files: vec![Inherited {
                numbers: vec![libc::STDOUT_FILENO, libc::STDERR_FILENO],
                source: Source::Stream(Channel::Output),
            }],
            terminal: None,
            terminals: Vec::new(),
            interpreters: None,
            jobs: None,
        }
    }

    /// Returns the value of an environment variable.
    pub(crate) fn variable(&self, name: &str) -> Option<&OsString> {
        self.environment
            .iter()
            .find(|(other, _)| other == name)
            .map(|(_, value)| value)
    }

    /// Returns the directories for temporary files.
    pub(crate) fn temporary_directories(&self) -> impl Iterator<Item = PathBuf> {
        self.variable("TMPDIR")
            .map(PathBuf::from)
            .into_iter()
            .chain(["/tmp".into()])
    }

    /// Returns the job's streams, the console first. A task has one more, for its transaction.
    pub(crate) fn streams(&self) -> impl Iterator<Item = Channel> {
        let of_files = self.files.iter().filter_map(|file| file.source.channel());
        let of_task = self.task.iter().map(|_| Channel::Log);
        std::iter::once(Channel::Console)
            .chain(of_files)
            .chain(of_task)
    }
}

/// An open file, and the descriptors that the command has for it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Inherited {
    pub numbers: Vec<i32>,
    pub source: Source,
}

/// How the container gets an open file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// It is the job's pseudoterminal.
    Terminal,
    /// It is opened again. Home's file gets the offset at which the job leaves it.
    Path {
        path: OsString,
        flags: i32,
        offset: u64,
    },
    /// Its bytes are relayed.
    Stream(Channel),
    /// It is both ends of a new jobserver with so many tokens.
    Tokens(u32),
    /// It is a pipe with so many bytes, which are relayed before the command starts.
    Ahead(u64),
    /// A task has a stand-in for it, with these flags.
    Held(Held, i32),
}

impl Source {
    /// Returns the kind of its stream, if it has one.
    pub(crate) fn channel(&self) -> Option<Channel> {
        match self {
            Source::Stream(channel) => Some(*channel),
            Source::Ahead(_) => Some(Channel::Input),
            _ => None,
        }
    }
}

/// The kinds of relayed streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Channel {
    /// Carries the [messages](crate::shared::console) between mosexec and the job's leader.
    Console,
    /// The job reads a pipe.
    Input,
    /// It writes a pipe, which somebody at home reads.
    Output,
    /// It writes a pipe, whose bytes go to a regular file.
    Log,
    /// It has a socket.
    Duplex,
    /// It has made or accepted a connection.
    Connection,
}

/// The terminal of mosexec.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Terminal {
    pub modes: Modes,
    pub size: Size,
    pub is_controlling: bool,
    /// Its number in `/dev/pts`.
    pub number: Option<u32>,
}

/// The end of a job's first process.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Exit {
    /// As of waitpid(2).
    pub status: i32,
    /// The words of the `struct rusage` of the processes that have been waited for.
    pub usage: [u64; 18],
    /// The offset of each file that is opened again by its path.
    pub offsets: Vec<Option<u64>>,
    /// Lines about results that could not be brought home, and about others that stay on the host.
    pub problems: Vec<String>,
    pub remarks: Vec<String>,
}

impl Exit {
    /// Returns their user and system time.
    pub(crate) fn cpu(&self) -> Duration {
        let time = |at: usize| {
            Duration::from_secs(self.usage[at])
                .saturating_add(Duration::from_micros(self.usage[at + 1]))
        };
        time(0).saturating_add(time(2))
    }
}
