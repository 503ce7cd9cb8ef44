//! The threads of all guests on this host.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use sys::thread::lock;

use crate::guest::{Process, Thread};
use crate::host_tid::HostTid;

/// The threads, by their ids on this node.
#[derive(Default)]
pub(crate) struct Threads(Mutex<HashMap<HostTid, Arc<Thread>>>);

impl Threads {
    pub(crate) fn get(&self, outer: HostTid) -> Option<Arc<Thread>> {
        lock(&self.0).get(&outer).cloned()
    }

    pub(crate) fn add(&self, thread: &Arc<Thread>) {
        lock(&self.0).insert(thread.outer, Arc::clone(thread));
    }

    pub(crate) fn remove(&self, outer: HostTid) -> Option<Arc<Thread>> {
        lock(&self.0).remove(&outer)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Thread>> {
        lock(&self.0).values().cloned().collect()
    }

    /// Returns their processes, by pid.
    pub(crate) fn processes(&self) -> Vec<Arc<Process>> {
        let mut all = Vec::from_iter(self.all().iter().map(|thread| Arc::clone(&thread.process)));
        all.sort_unstable_by_key(|process| process.pid);
        all.dedup_by_key(|process| process.pid);
        all
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.0).len()
    }

    /// Outer ids of all processes. A process whose leader has exited shows its memory only by its other threads,
    /// so these are listed as well.
    pub(crate) fn leaders(&self) -> HashSet<HostTid> {
        let id = |thread: &Arc<Thread>| {
            let leader = thread.process.outer;
            match thread.process.signals.has_exited(leader) {
                true => thread.outer,
                false => leader,
            }
        };
        self.all().iter().map(id).collect()
    }

    /// The thread with this id at home.
    pub(crate) fn at_home(&self, tid: i32) -> Option<Arc<Thread>> {
        let is_meant =
            |thread: &&Arc<Thread>| thread.tid == tid && !thread.process.migration.is_superseded();
        lock(&self.0).values().find(is_meant).cloned()
    }

    /// Threads of the process with this pid at home, the leader first.
    pub(crate) fn of(&self, pid: i32) -> Vec<Arc<Thread>> {
        let is_meant = |thread: &&Arc<Thread>| thread.process.pid == pid;
        let mut threads = Vec::from_iter(lock(&self.0).values().filter(is_meant).cloned());
        threads.sort_by_key(|thread| (thread.tid != pid, thread.tid));
        threads
    }
}
