//! Whether an address space is shared.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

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

    pub(crate) fn get(&self, has_shared_mapping: impl FnOnce() -> bool) -> bool {
        let due = self.forks.load(SeqCst) + 1;
        if !self.is_shared.load(SeqCst) && self.scanned.load(SeqCst) != due {
            self.is_shared.fetch_or(has_shared_mapping(), SeqCst);
            self.scanned.store(due, SeqCst);
        }
        self.is_shared.load(SeqCst)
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
