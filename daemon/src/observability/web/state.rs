//! The present as the web page gets it.

use node::api::daemon::{Event, Node};
use serde::Serialize;
use sys::thread::lock;

use crate::hosting::guests;
use crate::{Daemon, api};

/// Most processes that are told; the others are counted.
const PROCESSES_MAX: usize = 5000;
/// Latest events that are told.
const EVENTS_MAX: usize = 50;

#[derive(Debug, Serialize)]
pub(super) struct Present {
    /// Name of this node.
    node: String,
    nodes: Vec<NodeState>,
    /// Processes of this node's jobs, wherever they run.
    processes: Vec<Process>,
    /// Number of those that are not told.
    left_out: usize,
    /// Processes of other nodes that run here.
    guests: Vec<Guest>,
    /// Latest last.
    events: Vec<Event>,
}

#[derive(Debug, Serialize)]
struct NodeState {
    name: String,
    /// `up`, `drains` or `silent`.
    state: &'static str,
    /// The rest is `None` until the node has reported it.
    cores: Option<u16>,
    runnable: Option<f32>,
    memory: Option<u64>,
    memory_free: Option<u64>,
    /// Round-trip time and throughput from this node, in words.
    link: Option<String>,
}

#[derive(Debug, Serialize)]
struct Process {
    pid: i32,
    name: String,
    /// Name of the node where it runs; `None`: the node has left.
    host: Option<String>,
    memory: u64,
    /// Whether it wants a core.
    busy: bool,
    moving: bool,
}

#[derive(Debug, Serialize)]
struct Guest {
    /// At home.
    pid: i32,
    name: String,
    home: String,
    memory: u64,
}

/// Returns the present; nothing but events if this node has left its cluster.
pub(super) fn of(daemon: &Daemon) -> Present {
    let (node, nodes) = match api::status(daemon) {
        Ok(status) => (status.name, status.nodes),
        Err(_) => Default::default(),
    };
    let members = lock(&daemon.members).clone();
    let looked = lock(&daemon.looked).clone();
    let mut processes: Vec<Process> = looked
        .iter()
        .map(|(pid, process)| Process {
            pid: *pid,
            name: process.name.clone(),
            host: members.by_id(process.here).map(|host| host.name.clone()),
            memory: process.usage.memory,
            busy: process.cores > 0.0,
            moving: process.leaving,
        })
        .collect();
    processes.sort_unstable_by_key(|process| process.pid);
    let left_out = processes.len().saturating_sub(PROCESSES_MAX);
    processes.truncate(PROCESSES_MAX);
    let events = lock(&daemon.events);
    let recent = events.iter().skip(events.len().saturating_sub(EVENTS_MAX));
    Present {
        node,
        nodes: nodes.iter().map(of_node).collect(),
        processes,
        left_out,
        guests: guests::list(daemon).into_iter().map(of_guest).collect(),
        events: recent.cloned().collect(),
    }
}

fn of_node(node: &Node) -> NodeState {
    let load = node.load.as_ref();
    NodeState {
        name: node.name.clone(),
        state: node.state(),
        cores: load.map(|load| load.cores),
        runnable: load.map(|load| load.runnable),
        memory: load.map(|load| load.memory),
        memory_free: load.map(|load| load.memory_free),
        link: node.link.summary(),
    }
}

fn of_guest(guest: node::api::daemon::Guest) -> Guest {
    Guest {
        pid: guest.home_pid,
        name: guest
            .title
            .unwrap_or_else(|| node::api::job::program_name(&guest.command).to_owned()),
        home: guest.home,
        memory: guest.memory,
    }
}
