//! Order between the lanes of a host: one lane waits until home has processed so many messages of another.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use sys::thread::lock;

/// Interval at which a waiting lane checks whether its thread still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of messages that home has processed.
#[derive(Default)]
pub(crate) struct MessageCount {
    count: Mutex<u64>,
    changed: Condvar,
    /// Threads that wait, nearly always none: waking nobody costs a system call, too.
    waiting: AtomicU32,
}

impl MessageCount {
    /// Counts `more` messages.
    pub(crate) fn add(&self, more: u64) {
        *lock(&self.count) += more;
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.changed.notify_all();
        }
    }

    /// How many messages have been processed.
    pub(crate) fn count(&self) -> u64 {
        *lock(&self.count)
    }

    /// Waits until `count` messages have been processed. Returns `false` if that takes longer than
    /// [`CHECK_INTERVAL`].
    pub(crate) fn wait(&self, count: u64) -> bool {
        self.wait_for(count, CHECK_INTERVAL)
    }

    /// The same, for at most `longest`.
    pub(crate) fn wait_for(&self, count: u64, longest: Duration) -> bool {
        let processed = lock(&self.count);
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let waited = self
            .changed
            .wait_timeout_while(processed, longest, |processed| *processed < count);
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }
}
