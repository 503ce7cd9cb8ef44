//! Load and memory of all nodes in the last hour, for the graphs of the web page.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use serde::Serialize;
use sys::thread::lock;

use crate::{Daemon, api};

/// Time from one entry to the next.
const EVERY: Duration = Duration::from_secs(20);
/// Time until nodes have reported their load to a daemon that has just started.
const FIRST: Duration = Duration::from_secs(3);
/// Entries of an hour.
const ENTRIES_MAX: usize = 180;
/// Greatest load that is told, in per cent of the cores.
const LOAD_MAX: f64 = 400.0;

/// By name of the node: load and memory in use, in per cent, the latest last.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<BTreeMap<String, VecDeque<Entry>>>);

type Entry = Option<(u16, u16)>;

/// The history as the page gets it.
#[derive(Debug, Serialize)]
pub(super) struct Told {
    every_seconds: u64,
    nodes: BTreeMap<String, VecDeque<Entry>>,
}

impl History {
    /// Records the nodes again and again, until the daemon ends.
    pub(super) fn record(&self, daemon: &Arc<Daemon>) {
        thread::sleep(FIRST);
        loop {
            if let Ok(status) = api::status(daemon) {
                let entry = |node: &node::api::daemon::Node| {
                    let load = node.load.filter(|_| node.alive)?;
                    let cores = f64::from(load.cores.max(1));
                    let wanted = 100.0 * f64::from(load.runnable) / cores;
                    let used = 100.0 * load.memory_used() as f64 / load.memory.max(1) as f64;
                    Some((wanted.min(LOAD_MAX) as u16, used.min(100.0) as u16))
                };
                self.add(
                    status
                        .nodes
                        .iter()
                        .map(|node| (node.name.as_str(), entry(node))),
                );
            }
            thread::sleep(EVERY);
        }
    }

    fn add<'a>(&self, nodes: impl Iterator<Item = (&'a str, Entry)>) {
        let mut all = lock(&self.0);
        let mut before = std::mem::take(&mut *all);
        for (name, entry) in nodes {
            let mut entries = before.remove(name).unwrap_or_default();
            if entries.len() >= ENTRIES_MAX {
                entries.pop_front();
            }
            entries.push_back(entry);
            all.insert(name.to_owned(), entries);
        }
    }

    pub(super) fn told(&self) -> Told {
        Told {
            every_seconds: EVERY.as_secs(),
            nodes: lock(&self.0).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_of_the_present_nodes_is_kept() {
        let history = History::default();
        history.add([("a", None), ("b", Some((1, 2)))].into_iter());
        for load in 0..200 {
            history.add([("a", Some((load, 7)))].into_iter());
        }
        let told = history.told();
        assert_eq!(told.nodes.len(), 1, "b has left");
        assert_eq!(told.nodes["a"].len(), ENTRIES_MAX);
        assert_eq!(told.nodes["a"].back(), Some(&Some((199, 7))));
    }
}
