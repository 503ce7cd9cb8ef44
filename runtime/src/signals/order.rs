//! Workers that wait on this host: for the signals that a result must not overtake, or for whatever ends their call.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use sys::thread::lock;

use super::ProcessSignals;
use super::pending::sets;
use crate::host_tid::HostTid;

/// Interval at which a wait for signals checks whether the body still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What the waiting workers of one process sleep on.
#[derive(Default)]
pub(crate) struct Wakeups {
    /// Home's number of the last signal that has been sent into the body.
    last_signal: Mutex<u64>,
    changed: Condvar,
    disturbances: AtomicU64,
}

impl Wakeups {
    /// Reports that home's signal `number` has been sent into the body.
    pub(crate) fn note_sent(&self, number: u64) {
        let mut last = lock(&self.last_signal);
        *last = (*last).max(number);
        self.changed.notify_all();
    }

    /// Has the waiting workers check again what they wait for.
    pub(crate) fn wake(&self) {
        // Take the lock once: a worker that has just checked must be waiting when it is notified.
        drop(lock(&self.last_signal));
        self.changed.notify_all();
    }

    /// As [`wake`](Self::wake), for a signal or a move.
    pub(crate) fn disturb(&self) {
        self.disturbances.fetch_add(1, SeqCst);
        self.wake();
    }

    /// How many times that has happened.
    pub(crate) fn disturbances(&self) -> u64 {
        self.disturbances.load(SeqCst)
    }

    /// Waits until `is_so` after a [`wake`](Self::wake), or for `limit`.
    pub(crate) fn wait(&self, limit: Duration, is_so: impl Fn() -> bool) {
        let last = lock(&self.last_signal);
        drop(self.changed.wait_timeout_while(last, limit, |_| !is_so()));
    }
}

impl ProcessSignals {
    /// Waits until home's signals up to `number` have been sent into body `outer`. If home `has_more`, also waits for a later
    /// signal, unless the threads are about to stop because the process `is_leaving`.
    pub(crate) fn await_sent(
        &self,
        outer: HostTid,
        number: u64,
        has_more: bool,
        is_leaving: impl Fn() -> bool,
    ) {
        if number == 0 && !has_more {
            return;
        }
        let wakeups = &self.wakeups;
        let is_behind = |last: &mut u64| match has_more {
            true => *last <= number && !is_leaving(),
            false => *last < number,
        };
        let mut last = lock(&wakeups.last_signal);
        loop {
            let waited = wakeups
                .changed
                .wait_timeout_while(last, CHECK_INTERVAL, is_behind);
            let (now, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            last = now;
            if !timeout.timed_out() || sets(outer).is_none() {
                break;
            }
        }
        if has_more && *last <= number {
            self.is_owed.store(true, SeqCst);
        }
    }
}
