//! Threads of deputies, found by thread and by process.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::process::deputy::DeputyThread;

/// Threads of deputies.
#[derive(Default)]
pub(super) struct Threads {
    by_tid: HashMap<i32, Arc<DeputyThread>>,
    /// Ids of the threads of each process.
    tids: HashMap<i32, BTreeSet<i32>>,
}

impl Threads {
    /// Adds a thread, or replaces the one with its id.
    pub(super) fn insert(&mut self, thread: &Arc<DeputyThread>) {
        self.remove(thread.tid);
        let own = self.tids.entry(thread.deputy.pid).or_default();
        own.insert(thread.tid);
        self.by_tid.insert(thread.tid, Arc::clone(thread));
    }

    /// Removes thread `tid`, if there is one.
    pub(super) fn remove(&mut self, tid: i32) {
        let Some(thread) = self.by_tid.remove(&tid) else {
            return;
        };
        let pid = thread.deputy.pid;
        if let Some(own) = self.tids.get_mut(&pid) {
            own.remove(&tid);
            if own.is_empty() {
                self.tids.remove(&pid);
            }
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<DeputyThread>> {
        self.by_tid.values()
    }

    pub(super) fn count(&self) -> usize {
        self.by_tid.len()
    }

    /// Returns thread `tid`.
    pub(super) fn get(&self, tid: i32) -> Option<&Arc<DeputyThread>> {
        self.by_tid.get(&tid)
    }

    /// Returns the threads of process `pid`.
    pub(super) fn of(&self, pid: i32) -> impl Iterator<Item = &Arc<DeputyThread>> {
        let own = self.tids.get(&pid).into_iter().flatten();
        own.filter_map(|tid| self.get(*tid))
    }
}
