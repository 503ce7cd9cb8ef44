//! Counts what reaches the guests of this host unasked. One that shares memory may learn any of it without a call, and must
//! then use neither a sample of home's state nor what is cached of a network file system.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use vfs::client::NewsCount;

static COUNT: AtomicU64 = AtomicU64::new(0);

/// Counts a signal, a new guest, or home's writes into shared memory.
pub(crate) fn add() {
    COUNT.fetch_add(1, SeqCst);
}

pub(crate) fn count() -> NewsCount {
    NewsCount(COUNT.load(SeqCst))
}
