//! Order between the lanes of one process.
//!
//! Each thread of a guest has its own lane, and what one lane says about a file's position must
//! have happened before another thread's next call. So the host counts these messages and has a
//! lane wait until home has processed as many.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use sys::thread::lock;

/// Interval at which a waiting lane checks whether its thread still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of messages about a process's files that home has processed.
#[derive(Default)]
pub(crate) struct MessageCount {
    count: Mutex<u64>,
    /// Number that the host has said it has sent.
    expected: AtomicU64,
    changed: Condvar,
    /// Threads that wait, nearly always none: waking nobody costs a system call, too.
    waiting: AtomicU32,
}

impl MessageCount {
    /// Counts one more message.
    pub(crate) fn add_one(&self) {
        *lock(&self.count) += 1;
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.changed.notify_all();
        }
    }

    /// How many messages have been processed.
    pub(crate) fn count(&self) -> u64 {
        *lock(&self.count)
    }

    /// Records that the host has sent `count` messages.
    pub(crate) fn expect(&self, count: u64) {
        self.expected.fetch_max(count, Ordering::SeqCst);
    }

    /// Waits for those, but not for a deputy that is stopped.
    pub(crate) fn await_expected(&self) {
        self.wait(self.expected.load(Ordering::SeqCst));
    }

    /// Waits until `count` messages have been processed. Returns `false` if that takes longer than
    /// [`CHECK_INTERVAL`].
    pub(crate) fn wait(&self, count: u64) -> bool {
        let processed = lock(&self.count);
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let waited = self
            .changed
            .wait_timeout_while(processed, CHECK_INTERVAL, |processed| *processed < count);
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }
}
