//! Processes that exchange data without home, through memory.
//!
//! Such a process can learn of a change, or tell of one, between any two instructions. So it gets no prefetched
//! answers, and none of its calls is deferred. The path cache and read-ahead stay: home invalidates them before any
//! guest can learn of a change.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use image::capture::maps;
use sys::thread::lock;

use super::remote_call::Worker;
use crate::guest::Thread;
use crate::supervisor::Supervisor;

/// Whether other processes can access an address space. Once they can, that holds until it ends.
#[derive(Default)]
pub(crate) struct Sharing {
    is_shared: AtomicBool,
    /// Number of its forks. The runtime does not see anonymous mappings being made, but only a fork shares them.
    forks: AtomicU64,
    /// One more than that number at the last scan of its mappings.
    scanned: AtomicU64,
}

impl Sharing {
    pub(crate) fn set(&self) {
        self.is_shared.store(true, SeqCst);
    }

    /// Records a fork, before parent or child resumes.
    pub(crate) fn count_fork(&self) {
        self.forks.fetch_add(1, SeqCst);
    }

    fn get(&self, has_shared_mapping: impl FnOnce() -> bool) -> bool {
        let due = self.forks.load(SeqCst) + 1;
        if !self.is_shared.load(SeqCst) && self.scanned.load(SeqCst) != due {
            self.is_shared.fetch_or(has_shared_mapping(), SeqCst);
            self.scanned.store(due, SeqCst);
        }
        self.is_shared.load(SeqCst)
    }
}

impl Supervisor {
    /// Whether the process of `thread` shares memory with another one.
    pub(crate) fn shares_memory(&self, thread: &Thread) -> bool {
        thread.process.memory_shared.sharing.get(|| {
            File::open(format!("/proc/{}/maps", thread.outer))
                .and_then(|file| maps::shared_areas(thread.outer, file.as_fd()))
                .map_or(true, |areas| {
                    areas.iter().any(|area| !self.files.is_copy(area.inode))
                })
        })
    }
}

impl Worker {
    /// Prepares for `thread` to read or write the memory of `other`, as process_vm_readv(2) does.
    pub(crate) fn share_memory(&self, thread: &Thread, other: &Thread) {
        if other.process.pid == thread.process.pid {
            return;
        }
        for process in [&thread.process, &other.process] {
            process.memory_shared.share();
            if process.apart().is_some() {
                // It can pass on news from another host, of which the cache has not heard yet.
                self.supervisor.paths.turn_off();
            }
        }
        self.flush(thread);
        for debtor in self.supervisor.threads.of(other.process.pid) {
            let Some(debt) = &debtor.debt else { continue };
            if let Some(count) = debt.flush_for_others()
                && let Some(link) = lock(&thread.link).as_mut()
                && link.await_settled(debtor.tid, count).is_ok()
            {
                debt.confirm(count);
            }
        }
    }

    /// Waits until home has executed the pending operations of `thread`, which is about to signal to another process
    /// without home.
    pub(super) fn flush(&self, thread: &Thread) {
        if let Some(link) = lock(&thread.link).as_mut()
            && let Some(count) = link.opened.debt.flush()
        {
            // The thread's next call reports a lost connection.
            let _ = link.await_settled(thread.tid, count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_are_scanned_once_after_each_fork() {
        let sharing = Sharing::default();
        assert!(!sharing.get(|| false) && !sharing.get(|| true));
        sharing.count_fork();
        assert!(sharing.get(|| true));
        sharing.count_fork();
        assert!(sharing.get(|| false));
    }
}
