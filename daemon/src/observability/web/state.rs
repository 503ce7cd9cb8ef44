//! Nodes and processes as the web page gets them.

use std::collections::{HashMap, HashSet};

use node::api::job::HOME_NODE;
use serde::Serialize;

use crate::balancing::processes::name;
use crate::processes::sample::{self, Entry, Id, Sample};

/// Most processes that are told; the others are counted.
const PROCESSES_MAX: usize = 10_000;

#[derive(Debug, Serialize)]
pub(super) struct State {
    /// Name of this node.
    node: String,
    pub(super) nodes: Vec<Node>,
    pub(super) processes: Vec<Process>,
    /// Number of those that are not told.
    left_out: u64,
    /// Why some may be missing or old.
    failure: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Node {
    pub(super) name: String,
    /// `up`, `drains` or `silent`.
    pub(super) state: &'static str,
    /// `None` until the node has reported it.
    load: Option<Load>,
    /// Round-trip time and throughput from this node, in words.
    link: Option<String>,
}

#[derive(Debug, Serialize)]
struct Load {
    cores: f64,
    runnable: f64,
    memory: u64,
    memory_used: u64,
    /// Seconds since it was measured.
    age: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    /// Of an ordinary job of this machine, wherever it runs.
    Ordinary,
    /// Of a whole job or a task.
    Whole,
    /// Of a job of another node.
    Guest,
}

#[derive(Debug, Serialize)]
pub(super) struct Process {
    pub(super) pid: i32,
    pub(super) began: u64,
    parent: i32,
    pub(super) kind: Kind,
    pub(super) name: String,
    user: String,
    #[serde(skip)]
    pub(super) uid: u32,
    pub(super) home: String,
    /// Name of the node on which it runs.
    pub(super) host: String,
    pub(super) is_away: bool,
    pub(super) is_silent: bool,
    state: Option<char>,
    /// In per cent of a core.
    cpu: f64,
    /// CPU time in seconds.
    time: f64,
    memory: Option<u64>,
    /// That in per cent of the memory of its node.
    share: Option<f64>,
    nice: i32,
    threads: u64,
    moves: u32,
    moving: bool,
    /// Why it stays where it is.
    why: Option<String>,
    directory: Option<String>,
    command: String,
    /// Whether its job has not answered, so that all this is from an earlier sample.
    is_old: bool,
}

impl State {
    /// `node`: the name of this one. `old`: the processes of jobs that have not answered.
    pub(super) fn of(node: String, sample: Sample, old: &HashSet<Id>, left_out: u64) -> State {
        let known = sample.nodes.iter().filter(|node| node.is_known);
        let memories: HashMap<&str, u64> = known.map(|it| (it.name.as_str(), it.memory)).collect();
        let beyond = sample.entries.len().saturating_sub(PROCESSES_MAX);
        let process = |entry: Entry| {
            let all = memories.get(entry.row.process.host.as_str()).copied();
            let is_old = old.contains(&entry.id());
            Process::of(entry, all, is_old)
        };
        State {
            node,
            nodes: sample.nodes.iter().map(Node::of).collect(),
            processes: sample
                .entries
                .into_iter()
                .take(PROCESSES_MAX)
                .map(process)
                .collect(),
            left_out: left_out.saturating_add(beyond as u64),
            failure: sample.failure,
        }
    }
}

impl Node {
    fn of(node: &sample::Node) -> Node {
        Node {
            name: node.name.clone(),
            state: node.state,
            load: node.is_known.then_some(Load {
                cores: node.cores,
                runnable: node.runnable,
                memory: node.memory,
                memory_used: node.memory_used,
                age: node.age,
            }),
            link: node.link_in_words.clone(),
        }
    }
}

impl Process {
    /// `all`: the memory of its node, in bytes.
    fn of(entry: Entry, all: Option<u64>, is_old: bool) -> Process {
        let (row, process) = (&entry.row, &entry.row.process);
        let share = |(own, all): (u64, u64)| 100.0 * own as f64 / all.max(1) as f64;
        Process {
            pid: process.pid,
            began: process.began,
            parent: process.parent,
            kind: match (entry.is_guest, entry.is_whole) {
                (true, _) => Kind::Guest,
                (_, true) => Kind::Whole,
                _ => Kind::Ordinary,
            },
            name: name(process),
            uid: process.uid,
            is_away: process.node != HOME_NODE,
            is_silent: process.is_silent,
            state: process.state,
            cpu: row.percent_cpu,
            time: process.cpu,
            memory: process.memory,
            share: process.memory.zip(all).map(share),
            nice: process.nice,
            threads: process.threads,
            moves: process.moves,
            moving: process.moving,
            is_old,
            user: entry.row.user,
            home: entry.row.home,
            host: entry.row.process.host,
            why: entry.row.process.why,
            directory: entry.row.process.directory,
            command: entry.row.process.command,
        }
    }
}
