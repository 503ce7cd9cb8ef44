//! Requests of tools and the node daemon to a job: one JSON line in, one out, on a Unix socket.

mod client;

use std::time::Duration;

use anyhow::ensure;
use cluster::link::Traffic;
use serde::{Deserialize, Serialize};
use sys::thread::SMALL_STACK_BYTES;

use super::server::Serving;
pub use client::{
    Client, all, ask_all, listen, listen_in_namespace, migrate_all, migrate_because, socket_name,
};

/// Longest request or answer in bytes.
pub const LINE_BYTES_MAX: u64 = 32 << 20;
/// Most processes in one listing; the others are only counted.
pub const PROCESSES_MAX: usize = 4096;
/// Most bytes of a command or a reason in a listing. As JSON six times that, so that a full listing fits
/// [`LINE_BYTES_MAX`].
pub const TEXT_BYTES_MAX: usize = 256;
/// Most nodes in the history of a process.
pub const STAYS_MAX: usize = 32;
/// Number of home among a job's nodes.
pub const HOME_NODE: u32 = 1;
/// Most jobs that are found on one machine.
pub const JOBS_MAX: usize = 4096;

/// Longest time that a tool may take to send its request, and to receive each part of the answer.
pub const TOOL_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest request in bytes.
pub const REQUEST_BYTES_MAX: u64 = 64 * 1024;
/// Limits for tools that ask at the same time.
pub const TOOLS: Serving = Serving {
    name: "tool",
    stack_bytes: SMALL_STACK_BYTES,
    at_once: 16,
    of_one_address: 16,
};

/// Longest duration of a move; after that callers give up waiting.
pub const MOVE_TIMEOUT: Duration = Duration::from_secs(300);

/// Most events, and most calls, in a dump.
pub const DUMP_EVENTS_MAX: usize = 10_000;
/// Most lines of a dump, so that it fits [`LINE_BYTES_MAX`].
pub const DUMP_LINES_MAX: usize = 50_000;
/// Longest time that a job waits for the recordings of its hosts.
pub const DUMP_TIMEOUT: Duration = Duration::from_secs(10);

/// Requests to a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Request {
    /// Move a process.
    Migrate {
        /// Which one.
        pid: i32,
        /// All processes of its job.
        job: bool,
        /// A node's number or name, `home` or `best`.
        to: String,
        /// Reason for the user; `None`: the user has asked.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        why: Option<String>,
        /// What becomes of processes that share its memory.
        #[serde(default, skip_serializing_if = "Sharers::is_together")]
        sharers: Sharers,
    },
    /// Write a checkpoint of a process.
    Checkpoint {
        /// Which one.
        pid: i32,
        /// The file, by its whole path.
        file: String,
        /// The saved processes are killed instead of resumed.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        kill: bool,
    },
    /// Treat these nodes as lost.
    Revoke {
        /// Key of the node that asks: a machine can have several, of different clusters.
        home: String,
        /// Their names.
        nodes: Vec<String>,
    },
    /// Say what its processes are and do.
    List,
    /// Describe one process further than the list does.
    Describe {
        /// Which one.
        pid: i32,
    },
    /// Find out for the next list whether a process could return home. That stops it for a moment.
    Examine {
        /// Which one.
        pid: i32,
    },
    /// Show what the flight recorders of its nodes have.
    Dump {
        /// Number of events, and of calls.
        last: usize,
    },
    /// Take in the end of the task that this process stands for.
    Task(i32, super::task::End),
    /// Sends a signal to a process of a whole job, which has no process at home.
    Signal {
        /// Its id.
        pid: i32,
        /// Its [`Process::began`].
        began: u64,
        /// The number of the signal.
        signal: i32,
    },
}

/// A job's answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// To [`Request::Migrate`].
    Migrated(Migrated),
    /// To [`Request::Checkpoint`]: it is written.
    Saved,
    /// To [`Request::Revoke`].
    Revoked,
    /// To [`Request::List`].
    Listed(Listing),
    /// To [`Request::Examine`].
    Examined,
    /// To [`Request::Describe`].
    Described(Description),
    /// To [`Request::Dump`]: lines of text.
    Dumped(Vec<String>),
    /// To [`Request::Task`].
    Noted,
}

/// Result of a request to move processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migrated {
    /// Processes that have moved.
    pub moved: Vec<i32>,
    /// Processes that have not, and why.
    pub stayed: Vec<(i32, String)>,
}

impl Migrated {
    /// Succeeds if all processes have moved.
    ///
    /// # Errors
    /// A line for each process that has not. The lines begin with `who`, but for the first.
    pub fn check(&self, who: &str) -> anyhow::Result<()> {
        let line = |(pid, why): &(i32, String)| format!("process {pid} has not moved: {why}");
        let lines: Vec<String> = self.stayed.iter().map(line).collect();
        ensure!(lines.is_empty(), "{}", lines.join(&format!("\n{who}: ")));
        Ok(())
    }
}

/// Text from a job, which can contain anything: characters that could control a terminal become
/// question marks.
pub fn shown(text: &str) -> String {
    let letters = text.chars();
    letters
        .map(|letter| if letter.is_control() { '?' } else { letter })
        .collect()
}

/// Returns the command line of a process with this `name`, quoted for a shell. `words`: as in proc_pid_cmdline(5).
pub fn command_line(words: &[u8], name: &str) -> String {
    let words = words.strip_suffix(&[0]).unwrap_or(words);
    let text = String::from_utf8_lossy(&words[..words.len().min(TEXT_BYTES_MAX)]);
    // A program may replace all its words by a title.
    let has_words = text.trim_end_matches('\0').contains('\0');
    let quoted = |word: &str| match word.is_empty() || word.contains([' ', '\t', '\n', '\'', '"']) {
        true => format!("'{}'", word.replace('\'', r"'\''")),
        false => word.to_owned(),
    };
    let line = match has_words {
        true => Vec::from_iter(text.split('\0').map(quoted)).join(" "),
        false if words.is_empty() => format!("[{name}]"),
        false => text.trim_end_matches('\0').to_owned(),
    };
    line[..line.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// A job's processes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Listing {
    /// Name of their home node; its number in a private cluster.
    pub home: String,
    /// Key of their home node; `None` in a private cluster.
    pub cluster: Option<String>,
    /// For a container of whole jobs: the processes at home that stand for those.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stand_ins: Option<Vec<i32>>,
    /// Name of that node's [daemon](super::job_daemon), if it is the job's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub daemon: Option<String>,
    /// Whether the job is confined.
    pub confined: bool,
    /// Whether each of its programs is placed when it starts (`--best`).
    pub places: bool,
    /// Restriction of where they run, by the user.
    pub kept: Kept,
    /// The nodes that it names for them (`--nodes`), besides home; `None`: all.
    pub nodes: Option<Vec<String>>,
    /// At most [`PROCESSES_MAX`] of them, by pid.
    pub processes: Vec<Process>,
    /// Number of further processes that are not listed.
    pub left_out: u64,
    /// CPU time in seconds that it took to gather this at home.
    pub cost: f64,
    /// Calls that all of its processes have forwarded, also those that have ended.
    pub calls: u64,
    /// Throughput of transfers that are under way, in bytes a second, by the name of their host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub transfers: Vec<(String, f64)>,
}

/// History of a process so far.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Description {
    /// Names and numbers of the calls that it has forwarded since it came where it runs, the most
    /// frequent first.
    pub calls: Vec<(String, u64)>,
    /// Nodes on which it ran before, oldest first; at most [`STAYS_MAX`], the latest.
    pub stays: Vec<Stay>,
    /// What its job's scheduler decides for it at present, [in words](super::reason); `None`: the job moves nothing by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decision: Option<String>,
}

/// A time on one node, which is over.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Stay {
    /// Name of the node.
    pub host: String,
    /// Seconds on it.
    pub seconds: f64,
}

/// A move of a process.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Move {
    /// Name of the node that it has left.
    pub from: String,
    /// Name of the node to which it has gone.
    pub to: String,
    /// Seconds since then.
    pub age: f64,
}

/// What becomes of the processes that share memory with one that moves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sharers {
    /// They move along, unless they run apart already.
    #[default]
    Together,
    /// They stay on their node.
    Apart,
    /// They stay if they can. All come home if they pass pages to and fro too often.
    Trial,
}

impl Sharers {
    fn is_together(&self) -> bool {
        *self == Sharers::Together
    }
}

/// Restriction by the user of where a job's processes run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kept {
    /// Nothing.
    #[default]
    Free,
    /// At home (`--home`).
    Home,
    /// The processes stay where they are (`--lock`).
    Locked,
}

/// A process of a job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Process {
    /// Pid at home.
    pub pid: i32,
    /// Pid of the parent.
    pub parent: i32,
    /// Uid of the process.
    pub uid: u32,
    /// Arguments, or the name in brackets if there are none; cut to [`TEXT_BYTES_MAX`].
    pub command: String,
    /// See [`compilers::title`](crate::compilers::title).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// Working directory, cut likewise; `None`: it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// Start time, in clock ticks since the kernel's start: with the pid, it identifies the
    /// process.
    pub began: u64,
    /// Seconds since then.
    pub age: f64,
    /// Number of the node where it runs, in its job; [`HOME_NODE`] is home.
    pub node: u32,
    /// Name of that node.
    pub host: String,
    /// Number of moves so far.
    pub moves: u32,
    /// The latest of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_move: Option<Move>,
    /// Seconds since it began or came there.
    pub stay: f64,
    /// Whether its host does not answer, so that its state and its figures are not known.
    #[serde(default)]
    pub is_silent: bool,
    /// Whether the process is in transit.
    pub moving: bool,
    /// Reason why the process cannot move, or could not at the last attempt; `None`: it may move.
    pub why: Option<String>,
    /// The word for that reason in the column `WHY`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why_word: Option<String>,
    /// Whether that reason holds now, whatever is tried.
    pub bound: bool,
    /// Seconds that the process still stays after it has come home for a call. `None`: until it
    /// executes another program.
    pub rests: Option<f64>,
    /// How it shares memory with processes on other nodes, or why it does not any more; in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sharing: Option<String>,
    /// Under `--survive`: why it would end with its host all the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exposed: Option<String>,
    /// Whether a trial has shown that it is slow apart from the processes that share its memory.
    pub tied: bool,
    /// Name of the node to which its job is about to move it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub better: Option<String>,
    /// The cores that it holds, by its job's samples.
    pub cores: f64,
    /// CPU time in seconds, at home and where it runs now; that of nodes it has left is not known.
    pub cpu: f64,
    /// CPU time in seconds on its present node; `None`: the host has not reported it.
    pub cpu_there: Option<f64>,
    /// Memory on its present node, in bytes.
    pub memory: Option<u64>,
    /// Calls it has forwarded since it came where it runs.
    pub calls: u64,
    /// Traffic of its present program since it came to its host; `None` at home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Traffic>,
    /// Nice value at home.
    pub nice: i32,
    /// Letter of its state, as in proc_pid_stat(5): `R` if it runs.
    pub state: Option<char>,
    /// Number of its threads.
    pub threads: u64,
    /// The name that the process has itself, prctl(2) `PR_SET_NAME`: at most 15 bytes.
    pub name: String,
}

impl Process {
    /// Returns the file name of its program. The first word of the command has that in full, unless the path has a
    /// space; then the process's own name stands in.
    pub fn program_name(&self) -> &str {
        let word = self.command.split(' ').next().unwrap_or_default();
        let file = word.rsplit('/').next().unwrap_or_default();
        match file.starts_with(&self.name) {
            true => file,
            false => &self.name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_named_whatever_its_path() {
        for (command, name, expected) in [
            ("/bin/sleep 1", "sleep", "sleep"),
            (
                "./a-name-of-many-letters 1",
                "a-name-of-many-",
                "a-name-of-many-letters",
            ),
            ("/opt/my tools/sim 3", "sim", "sim"),
            ("./my program -x", "my program", "my program"),
            ("/bin/sh -c x", "", "sh"),
        ] {
            let process = Process {
                command: command.to_owned(),
                name: name.to_owned(),
                ..Process::default()
            };
            assert_eq!(process.program_name(), expected);
        }
    }

    #[test]
    fn a_full_listing_fits_its_line() {
        let text = "\u{1}".repeat(TEXT_BYTES_MAX);
        let process = Process {
            exposed: None,
            is_silent: false,
            pid: i32::MAX,
            parent: i32::MAX,
            uid: u32::MAX,
            command: text.clone(),
            title: Some(text[..crate::compilers::TITLE_BYTES_MAX].to_owned()),
            directory: Some(text.clone()),
            last_move: Some(Move {
                from: "n".repeat(64),
                to: "n".repeat(64),
                age: 1.0 / 3.0,
            }),
            began: u64::MAX,
            age: f64::MAX,
            node: u32::MAX,
            host: text[..64].to_owned(),
            name: text[..15].to_owned(),
            moves: u32::MAX,
            stay: 1.0 / 3.0,
            moving: false,
            why_word: Some(text[..32].to_owned()),
            why: Some(text),
            bound: false,
            rests: Some(1.0 / 3.0),
            tied: false,
            cores: 1.0,
            better: None,
            sharing: Some("s".repeat(TEXT_BYTES_MAX)),
            cpu: 1.0 / 3.0,
            cpu_there: Some(1.0 / 3.0),
            memory: Some(u64::MAX),
            calls: u64::MAX,
            traffic: Some(
                Traffic::of_round_trips(1.0).zip(Traffic::default(), |_, _| u64::MAX as f64),
            ),
            nice: i32::MIN,
            state: Some('\u{1}'),
            threads: u64::MAX,
        };
        let line = serde_json::to_vec(&process).map_or(usize::MAX, |line| line.len());
        let all = line * PROCESSES_MAX + 1024;
        assert!((all as u64) < LINE_BYTES_MAX, "{all}");
    }
}
