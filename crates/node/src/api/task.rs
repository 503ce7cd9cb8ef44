//! `--tasks`: what a home proxy tells the mosexec that stands for a task, or that keeps a container, and what it hears.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::job_setup::Confined;

/// What the abstract name of a container's socket begins with.
pub const CONTAINER: &str = "homenode-whole-";
/// The variable in which such a mosexec finds its [`Role`], as JSON.
pub const ROLE: &str = "HOMENODE_ROLE";
/// The variable with the file that a task executes. Its arguments are those of mosexec.
pub const FILE: &str = "HOMENODE_FILE";
/// The name of the variables that each hold one of the task's. Under their own names they would act on mosexec.
pub const VARIABLE: &str = "T";

/// What mosexec does for a home proxy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Role {
    /// It runs a whole job that lasts until its standard input ends. Its first line of output names the container. For
    /// each line of input, which is [`Code`] as JSON, it has the host fetch that, and prints an empty line.
    Keeper(Keeper),
    /// It stands for a task.
    Task(Task),
}

/// The files of a program, each with the part that holds code.
pub type Code = Vec<(String, std::ops::Range<u64>)>;

/// The container that a job needs on one host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Keeper {
    /// The name of the host.
    pub host: String,
    /// `None`: the host is a private node.
    pub cluster: Option<super::job_setup::Cluster>,
    /// The job's command, whose last run has shown the directories to send.
    pub command: String,
    /// For how long the container waits for the next job.
    pub linger: Duration,
    /// Seconds for which a silent host is waited for, if the user has set that.
    pub timeout_s: Option<u64>,
    /// The job's working directory.
    pub directory: OsString,
    /// The broker of a confined job sets this.
    pub confined: Option<Confined>,
}

impl Keeper {
    /// Starts its mosexec, which is among these `programs`. Returns our ends of its standard streams, too.
    ///
    /// # Errors
    /// The kernel's.
    pub fn start(self, programs: &Path) -> io::Result<(Child, Vec<OwnedFd>)> {
        let ((input, to_input), (of_output, output), (of_errors, errors)) =
            (io::pipe()?, io::pipe()?, io::pipe()?);
        let child = Command::new(programs.join("mosexec"))
            .current_dir(&self.directory)
            .env(ROLE, serde_json::to_string(&Role::Keeper(self))?)
            .stdin(input)
            .stdout(output)
            .stderr(errors)
            .spawn()?;
        Ok((
            child,
            vec![to_input.into(), of_output.into(), of_errors.into()],
        ))
    }
}

/// A program that is to run on a host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Task {
    /// The pid of the home proxy, which gets the task's [`End`].
    pub proxy: i32,
    /// What the [keeper](Role::Keeper) calls the container.
    pub container: String,
    /// The home proxy's descriptor of its executable. `None`: it is a script, which its interpreter opens by name.
    pub executable: Option<i32>,
    /// The threads that a jobserver allows it there.
    pub threads: u32,
    /// The CPU time of its earlier runs.
    pub usual: Duration,
    /// The containers of other hosts, each with its cores.
    pub others: Vec<(String, u32)>,
    /// The files and trees that it may change, if its job is confined.
    pub writable: Option<Vec<OsString>>,
}

/// How a task's time on its host has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// It is committed.
    Ran(Box<Used>),
    /// The process executes it at home. It has used so much CPU time in vain.
    Dropped(Dropped, Duration),
    /// The same because the host is lost.
    Lost,
}

/// Why a task starts again at home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dropped {
    /// For the user.
    pub why: String,
    /// Whether it has done what no task may do, and is likely to do so again.
    pub is_by_rule: bool,
}

impl Dropped {
    /// It has done what no task may do.
    pub fn by_rule(why: impl Into<String>) -> Dropped {
        Dropped {
            why: why.into(),
            is_by_rule: true,
        }
    }

    /// Its next run may fare better.
    pub fn by_chance(why: impl Into<String>) -> Dropped {
        Dropped {
            why: why.into(),
            is_by_rule: false,
        }
    }
}

impl From<std::io::Error> for Dropped {
    fn from(error: std::io::Error) -> Dropped {
        Dropped::by_chance(format!("it could not be kept apart: {error}"))
    }
}

/// What a task has used. Its traffic is that of the container since the last task has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Used {
    /// The words of its `struct rusage`.
    pub usage: [u64; 18],
    /// Requests that calls have waited for.
    pub round_trips: u64,
    /// Bytes from home.
    pub sent_bytes: u64,
    /// Bytes to home.
    pub received_bytes: u64,
}
