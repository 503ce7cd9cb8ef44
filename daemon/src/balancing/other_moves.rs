//! Events for the moves that were neither granted nor ordered here: those of `migrate`, home for a system call, and back.

use std::collections::HashMap;

use cluster::load::NodeId;

use super::processes::{Looked, owner};
use crate::Daemon;

/// Finds those moves by comparing samples.
#[derive(Default)]
pub(crate) struct OtherMoves {
    /// The node of each process at its last sample, and the number of its moves then.
    last: HashMap<i32, (NodeId, u32)>,
    /// Where processes go by a grant or an eviction. Those moves have events of their own.
    ordered: HashMap<i32, NodeId>,
}

impl OtherMoves {
    /// Process `pid` goes to a node in that way; `None`: that has failed.
    pub(super) fn set_ordered(&mut self, pid: i32, to: Option<NodeId>) {
        match to {
            Some(to) => self.ordered.insert(pid, to),
            None => self.ordered.remove(&pid),
        };
    }

    /// Records an event for each process that has moved since the last sample.
    pub(super) fn record(&mut self, daemon: &Daemon, looked: &HashMap<i32, Looked>) {
        self.last.retain(|pid, _| looked.contains_key(pid));
        self.ordered.retain(|pid, _| looked.contains_key(pid));
        for (pid, process) in looked {
            let last = self.last.insert(*pid, (process.here, process.moves));
            let (from, moves) = last.unwrap_or((daemon.me.node_id(), 0));
            if process.moves > moves
                && process.here != from
                && self.ordered.remove(pid) != Some(process.here)
                && let (Some(from), Some(to)) = (daemon.name_of(from), daemon.name_of(process.here))
            {
                let what = format!("{}[{pid}] moved {from} → {to}", process.name);
                daemon.event_of(Some(owner(*pid).unwrap_or(0)), &what);
            }
        }
    }
}
