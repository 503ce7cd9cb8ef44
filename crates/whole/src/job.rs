//! A job as mosexec describes it, and how it has ended.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sys::terminal::{Modes, Size};

/// Most bytes of a job's command line and environment.
pub(crate) const WORD_BYTES_MAX: usize = 2 << 20;
/// Most open files that a job inherits.
pub(crate) const FILES_MAX: usize = 1024;

/// All that the command inherits.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Spec {
    pub(crate) command: Vec<OsString>,
    pub(crate) environment: Vec<(OsString, OsString)>,
    pub(crate) directory: OsString,
    pub(crate) umask: u32,
    /// Soft and hard limits, by the numbers of getrlimit(2).
    pub(crate) limits: Vec<(u64, u64)>,
    pub(crate) nice: i32,
    /// Sets of signals, as in [`sys::signal_sets`].
    pub(crate) blocked: u64,
    pub(crate) ignored: u64,
    pub(crate) files: Vec<Inherited>,
    pub(crate) terminal: Option<Terminal>,
    /// The option `-j`, and its number.
    pub(crate) jobs: Option<Option<u32>>,
}

impl Spec {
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

    /// Returns the job's streams, the console first.
    pub(crate) fn streams(&self) -> impl Iterator<Item = Channel> {
        let of_files = self.files.iter().filter_map(|file| match file.source {
            Source::Stream(channel) => Some(channel),
            _ => None,
        });
        std::iter::once(Channel::Console).chain(of_files)
    }
}

/// An open file, and the descriptors that the command has for it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Inherited {
    pub(crate) numbers: Vec<i32>,
    pub(crate) source: Source,
}

/// How the container gets an open file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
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
}

/// The kinds of relayed streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Channel {
    /// Carries the [messages](crate::console) between mosexec and the job's leader.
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
pub(crate) struct Terminal {
    pub(crate) modes: Modes,
    pub(crate) size: Size,
    pub(crate) is_controlling: bool,
}

/// The end of a job's first process.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Exit {
    /// As of waitpid(2).
    pub(crate) status: i32,
    /// Of the processes that have been waited for.
    pub(crate) cpu: Duration,
    /// The offset of each [`Source::Path`].
    pub(crate) offsets: Vec<Option<u64>>,
}
