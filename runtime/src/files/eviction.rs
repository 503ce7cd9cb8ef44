//! Frees the files that no guest maps any more, so that a long job does not fill its host.
//!
//! Such a file stays open as long as it is in the cache, or fits into the part of the cache's limit that may be in memory. The
//! cache on disk is smaller by what is in memory. The runtime does not see munmap(2), so it reads the guests' mappings.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use image::capture::maps;
use image::process_state::mapped_files::LocalFiles;
use sys::thread::{lock, spawn};

use super::cache_writer::CacheWriter;
use crate::background::STACK_BYTES;
use crate::threads::Threads;

/// Most bytes in memory, however large the cache is. A host without a cache keeps as many: otherwise each program would fetch its
/// libraries again.
const MEMORY_BYTES_MAX: u64 = 256 << 20;
/// Part of the limit in memory that may be added between two evictions.
const SLACK_PART: u64 = 8;
/// Interval of the evictions that find what guests have unmapped while no file is added.
const INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Evictor {
    pub(crate) files: Arc<LocalFiles>,
    pub(crate) cache: Option<Arc<CacheWriter>>,
    pub(crate) threads: Arc<Threads>,
    /// Whether the thread for periodic evictions runs. Locked during an eviction.
    pub(crate) has_thread: Mutex<bool>,
}

impl Evictor {
    fn memory_bytes_max(&self) -> u64 {
        let half = self.cache.as_ref().map(|cache| cache.store.bytes_max() / 2);
        half.unwrap_or(u64::MAX).min(MEMORY_BYTES_MAX)
    }

    /// Evicts if enough has been added since the last time. Returns whether it has.
    pub(crate) fn evict_if_due(self: &Arc<Self>) -> bool {
        if !self
            .files
            .has_grown_by(self.memory_bytes_max() / SLACK_PART)
        {
            return false;
        }
        let mut has_thread = lock(&self.has_thread);
        self.evict();
        if !*has_thread {
            let own = Arc::clone(self);
            *has_thread = spawn("evictor", STACK_BYTES, move || own.keep_evicting()).is_ok();
        }
        true
    }

    fn keep_evicting(&self) {
        loop {
            std::thread::sleep(INTERVAL);
            let _turn = lock(&self.has_thread);
            self.evict();
        }
    }

    fn evict(&self) {
        let in_memory = self
            .files
            .evict(self.memory_bytes_max(), || self.mapped_inodes());
        if let Some(cache) = &self.cache {
            cache.store.leave_room(in_memory);
        }
    }

    fn mapped_inodes(&self) -> HashSet<u64> {
        let bodies = self.threads.leaders().into_iter();
        // An error means that the body has ended.
        let lines = bodies.flat_map(|body| maps::read(body.raw()).unwrap_or_default());
        lines.map(|line| line.inode).collect()
    }
}
