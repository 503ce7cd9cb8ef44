//! Writes files that guests have read into the host's cache. Only later jobs gain by that, so it takes the time that
//! guests leave idle, and what remains when the job has ended.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use node::cache::Store;
use sys::thread::{lock, spawn};
use vfs::client::Piece;

use crate::background::STACK_BYTES;

/// Most bytes that wait in memory. Further files are not kept, which only costs time.
const WAITING_BYTES_MAX: u64 = 256 << 20;
/// Longest time for writing after the job has ended.
const FINISH_WITHIN: Duration = Duration::from_secs(2);
const LOWEST_PRIORITY: u8 = 19;

/// The content of one file.
struct Arrived(Vec<Piece>);

impl Arrived {
    fn bytes(&self) -> u64 {
        self.0.iter().map(|piece| piece.len() as u64).sum()
    }

    fn write(&self, store: &Store) {
        let content = Vec::from_iter(self.0.iter().map(|piece| &**piece)).concat();
        store.put(blake3::hash(&content).as_bytes(), &content);
    }
}

/// A partition of the cache, with what waits to be written into it.
pub(crate) struct CacheWriter {
    pub(crate) store: Store,
    queue: Mutex<Queue>,
    added: Condvar,
}

#[derive(Default)]
struct Queue {
    /// An entry stays until it is written.
    files: VecDeque<Arc<Arrived>>,
    bytes: u64,
    has_thread: bool,
}

impl CacheWriter {
    pub(crate) fn new(store: Store) -> Arc<CacheWriter> {
        Arc::new(CacheWriter {
            store,
            queue: Mutex::default(),
            added: Condvar::new(),
        })
    }

    pub(crate) fn add(self: &Arc<Self>, pieces: Vec<Piece>) {
        protocol::fault_injection::pause_point("slow-cache", 200);
        let file = Arrived(pieces);
        let mut queue = lock(&self.queue);
        if queue.bytes + file.bytes() > WAITING_BYTES_MAX {
            return;
        }
        queue.bytes += file.bytes();
        queue.files.push_back(Arc::new(file));
        if !queue.has_thread {
            let own = Arc::clone(self);
            queue.has_thread =
                spawn("cache-writer", STACK_BYTES, move || own.keep_writing()).is_ok();
        }
        self.added.notify_one();
    }

    fn keep_writing(&self) {
        // At the usual priority it works as well.
        let _ = sys::priority::lower(LOWEST_PRIORITY);
        loop {
            let waited = self
                .added
                .wait_while(lock(&self.queue), |queue| queue.files.is_empty());
            let first = waited
                .unwrap_or_else(PoisonError::into_inner)
                .files
                .front()
                .cloned();
            // Held until the lock below is released: freeing it takes long.
            first.iter().for_each(|file| file.write(&self.store));
            let mut queue = lock(&self.queue);
            queue.bytes -= queue.files.pop_front().map_or(0, |file| file.bytes());
        }
    }

    /// Writes the rest at the caller's priority: a busy host leaves no time idle.
    pub(crate) fn finish(&self) {
        let since = Instant::now();
        let rest = std::mem::take(&mut lock(&self.queue).files);
        let in_time = rest.iter().take_while(|_| since.elapsed() < FINISH_WITHIN);
        in_time.for_each(|file| file.write(&self.store));
    }
}
