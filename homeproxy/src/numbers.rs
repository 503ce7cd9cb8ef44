//! A sequence that threads share.

use std::sync::atomic::{AtomicU64, Ordering};

/// Hands out the numbers from 1 on.
#[derive(Default)]
pub(crate) struct Numbers(AtomicU64);

impl Numbers {
    pub(crate) fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::SeqCst) + 1
    }
}
