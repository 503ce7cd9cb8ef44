//! Threads that end while signals for their process are sent into the body.
//!
//! The runtime picks the receiver of such a signal, and sends it to that thread. The kernel would drop it with the
//! thread. A leader that has ended even stays visible, as a zombie, as long as its process runs.

use std::collections::{HashMap, HashSet};

use super::pending::bit;
use crate::host_tid::HostTid;

/// State of a process's threads as receivers of signals, by their ids on this node. Locked while a signal is sent.
#[derive(Default)]
pub(crate) struct Receivers {
    /// Threads that have called exit(2) and are not reaped yet.
    exited: HashSet<HostTid>,
    /// Signals whose last instance for a thread was meant for its process.
    for_process: HashMap<HostTid, u64>,
}

impl Receivers {
    pub(crate) fn has_exited(&self, outer: HostTid) -> bool {
        self.exited.contains(&outer)
    }

    /// Returns the signals whose last instance for thread `outer` was meant for its process.
    pub(crate) fn for_process(&self, outer: HostTid) -> Option<u64> {
        self.for_process.get(&outer).copied()
    }

    pub(crate) fn exit(&mut self, outer: HostTid) {
        self.exited.insert(outer);
    }

    /// Records that `signal` is sent to thread `outer`.
    pub(crate) fn sends(&mut self, outer: HostTid, signal: i32, is_for_process: bool) {
        let set = self.for_process.entry(outer).or_default();
        *set = *set & !bit(signal) | if is_for_process { bit(signal) } else { 0 };
    }

    /// Removes a thread that has been reaped.
    pub(super) fn forget(&mut self, outer: HostTid) {
        self.exited.remove(&outer);
        self.for_process.remove(&outer);
    }
}
