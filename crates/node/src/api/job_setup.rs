//! What mosexec tells the home proxy when a job starts: one JSON object on an inherited socket, answered by `ready`
//! or by an error message, which begins with [`UNABLE`] if no command can be traced here.

use std::ffi::OsString;
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::os::unix::net::UnixStream;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::job::Kept;
use super::json_line;
use crate::tools::Tool;

/// Number of the inherited socket.
pub const DESCRIPTOR: RawFd = 3;
/// Beginning of an answer that tells what this machine lacks or forbids.
pub const UNABLE: &str = "unable: ";
/// Longest setup in bytes.
const SETUP_BYTES_MAX: u64 = 4 << 20;

/// Most bytes of the command in a setup: each may become six in JSON.
pub const COMMAND_BYTES_MAX: usize = 8 * 1024;

/// One job's beginning.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    /// Process that will become the command.
    pub target: i32,
    /// Where its programs run: a node number, [`HOME_NODE`](super::job::HOME_NODE) for home.
    pub node: u32,
    /// Why it is that node, if the home proxy has chosen it.
    #[serde(skip)]
    pub first_reason: Option<String>,
    /// Nodes of the private cluster.
    pub nodes: u32,
    /// Memory of each of those, in bytes; `None`: without a limit.
    pub memory_per_node: Option<u64>,
    /// The cluster that its nodes are of; `None`: a private one.
    pub cluster: Option<Cluster>,
    /// Whether programs run where they finish soonest.
    pub best: bool,
    /// Whether none of them computes at home while a host takes guests.
    pub spares_home: bool,
    /// `None`: it does not have `--jobs`.
    pub jobs: Option<Jobs>,
    /// `None`: it does not have `--tasks`.
    pub tasks: Option<Tasks>,
    /// The user's wishes about where processes run.
    pub kept: Kept,
    /// The nodes that they may go to by themselves, besides home; `None`: all.
    pub allowed: Option<Vec<String>>,
    /// Move every process every so many milliseconds.
    pub shuffle_ms: Option<u64>,
    /// For where they are moved to.
    pub seed: u64,
    /// Move the process that makes one of these forwarded calls of the job, counted from 1.
    pub move_at: Vec<u64>,
    /// Filter of the log, `HOMENODE_LOG`; `None`: no log.
    pub log: Option<String>,
    /// Whether the user is told where the processes run, and when and why they move.
    pub verbose: bool,
    /// Whether those lines include the figures behind each decision (`-vv`).
    pub figures: bool,
    /// Who is told of long waits.
    pub audience: crate::progress::Audience,
    /// Whether the user wants no hints (`--quiet`).
    pub quiet: bool,
    /// Time for which mosexec has waited for the nodes.
    pub waited_us: u64,
    /// File for the statistics; `-`: standard error.
    pub stats: Option<String>,
    /// Whether the user is told at the end where the time went.
    pub report: bool,
    /// Descriptor of [`target`](Self::target) for the timeline: open until the answer to this setup.
    pub timeline: Option<RawFd>,
    /// Whether files may be read ahead.
    pub read_ahead: bool,
    /// Whether hosts may resolve paths.
    pub path_cache: bool,
    /// Whether small writes may return before home has made them.
    pub write_behind: bool,
    /// Whether guests get snapshots, from which they continue when their host is lost.
    pub survive: bool,
    /// Seconds for which a silent host is waited for, if the user has set that.
    pub host_timeout_s: Option<u64>,
    /// What becomes of processes that share memory in every move; `None`: what the move asks for.
    pub sharers: Option<super::job::Sharers>,
    /// Whether a process may go on before all of its memory has come.
    pub post_copy: bool,
    /// Whether its memory goes ahead of it instead.
    pub pre_copy: bool,
    /// From how many bytes on it may; `None`: `LATER_BYTES_MIN` of the image crate.
    pub later_min: Option<u64>,
    /// Checkpoint that the command goes on from.
    pub restart: Option<String>,
    /// Whether the job has namespaces in which the ids and clocks of that checkpoint continue.
    pub keeps_ids: bool,
    /// The features of processors that its programs may use, by the names of `/proc/cpuinfo`; `None`: all.
    pub processor: Option<Vec<String>>,
    /// Whether the user allows features that home's processor lacks, as by `--processor all`.
    pub exceeds_home: bool,
    /// Checkpoints that are taken of the command without a tool.
    pub checkpoint: Option<Checkpoints>,
    /// The command and its arguments, for the statistics; no more of them than
    /// [`COMMAND_BYTES_MAX`].
    pub command: Vec<String>,
    /// Directory of Homenode's programs.
    pub programs: String,
    /// `None`: the job is not confined.
    pub confinement: Option<Confinement>,
}

/// Variable that is set within a job with `--jobs`: to the user's number, or to `auto`.
pub const JOBS_VARIABLE: &str = "HOMENODE_JOBS";
/// Most processes at a time under `--jobs`. Their tokens fit the smallest pipe.
pub const JOBS_MAX: u32 = 4096;

/// The option `--jobs`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Jobs {
    /// The user's number; `None`: the cores of all nodes.
    pub number: Option<u32>,
    /// The tools of the user's configuration.
    pub tools: Vec<Tool>,
}

/// The option `--tasks`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Tasks {
    /// For how long its containers wait for the next job.
    pub linger: std::time::Duration,
}

/// When a job is saved, and where.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Checkpoints {
    /// The file, by its whole path.
    pub file: String,
    /// Interval in seconds.
    pub every_s: Option<u64>,
    /// The signal at which it is saved and killed.
    pub signal: Option<i32>,
}

/// What a confined job may use, and what its home proxy needs for it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Confinement {
    /// Files and directories, by their canonical paths.
    pub grants: Vec<(OsString, Right)>,
    /// Whether it may use the network.
    pub net: bool,
    /// The directory in which it has started.
    pub work: OsString,
    /// Its own directories that stand for `/tmp` and `/dev/shm`.
    pub tmp: OsString,
    /// `None`: it may use the real one, or there is none.
    pub shm: Option<OsString>,
    /// The home proxy's directory for what outlasts the job.
    pub cache: Option<OsString>,
    /// Descriptors of the [`target`](Setup::target), open until the answer to the setup: the listener of its seccomp filter.
    pub listener: RawFd,
    /// The socket to the process that starts runtimes on this machine.
    pub broker: RawFd,
}

/// What a job under `--confine` may use.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Confined {
    /// Files and directories, by their canonical paths.
    pub grants: Vec<(OsString, Right)>,
    /// Whether it may use the network.
    pub net: bool,
}

/// What may be done with a file, or with everything below a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Right {
    /// Read directories.
    List,
    /// Read and execute.
    Read,
    /// Write a file.
    Write,
    /// Everything.
    All,
}

impl Setup {
    /// Whether the job ends by naming what has kept it from spreading.
    pub fn names_obstacles(&self) -> bool {
        self.best && self.cluster.is_some() && !self.quiet
    }

    /// Whether a report or a timeline is wanted.
    pub fn is_profiled(&self) -> bool {
        self.report || self.timeline.is_some()
    }
}

/// A job's view of the cluster at its beginning.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// Name of this node.
    pub home: String,
    /// Key of the job, which no other has.
    pub key: String,
    /// Where the job listens for hosts.
    pub lanes: IpAddr,
    /// Names of the other nodes: the first is number 2 in this job, and so on.
    pub others: Vec<String>,
    /// Name of the [daemon](super::job_daemon), if it is the job's own.
    pub daemon: Option<String>,
}

/// The socket to mosexec.
pub struct Channel {
    /// For the answer.
    pub stream: UnixStream,
}

impl Channel {
    /// Takes over descriptor [`DESCRIPTOR`].
    pub fn inherited() -> anyhow::Result<Channel> {
        let fd = sys::process::inherited(DESCRIPTOR).context("descriptor 3 is not open")?;
        Ok(Channel {
            stream: UnixStream::from(fd),
        })
    }

    /// Reads the setup.
    pub fn receive(&mut self) -> anyhow::Result<Setup> {
        let line = json_line::read(&self.stream, SETUP_BYTES_MAX)?;
        Ok(serde_json::from_str(&line)?)
    }

    /// Sends the setup; the other side of [`Channel::receive`].
    pub fn send(&mut self, setup: &Setup) -> anyhow::Result<()> {
        Ok(json_line::write(&self.stream, setup)?)
    }
}
