//! A mutex that counts the time for which it is held. Its share of a job's CPU time bounds the cores that the job can
//! use.

use std::ops::{Deref, DerefMut};
use std::sync::Condvar;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use sys::thread::{Lock, Rank, Ranked, RankedGuard, lock};

pub(crate) struct Timed<T> {
    mutex: Ranked<T>,
    held_ns: AtomicU64,
}

pub(crate) struct Guard<'a, T> {
    value: RankedGuard<'a, T>,
    since: Instant,
    held_ns: &'a AtomicU64,
}

impl<T> Timed<T> {
    pub(crate) fn new(rank: &'static Rank, value: T) -> Timed<T> {
        Timed {
            mutex: Ranked::new(rank, value),
            held_ns: 0.into(),
        }
    }

    /// Returns the time for which it has been held so far.
    pub(crate) fn held(&self) -> Duration {
        Duration::from_nanos(self.held_ns.load(Relaxed))
    }

    /// Locks it when its value `is_ready`.
    pub(crate) fn wait(&self, changed: &Condvar, is_ready: impl FnMut(&T) -> bool) -> Guard<'_, T> {
        self.time(self.mutex.wait(changed, None, is_ready))
    }

    /// The same, or after the time `limit`.
    pub(crate) fn wait_within(
        &self,
        changed: &Condvar,
        limit: Duration,
        is_ready: impl FnMut(&T) -> bool,
    ) -> Guard<'_, T> {
        self.time(self.mutex.wait(changed, Some(limit), is_ready))
    }

    fn time<'a>(&'a self, value: RankedGuard<'a, T>) -> Guard<'a, T> {
        Guard {
            value,
            since: Instant::now(),
            held_ns: &self.held_ns,
        }
    }
}

impl<T> Lock for Timed<T> {
    type Guard<'a>
        = Guard<'a, T>
    where
        T: 'a;

    fn acquire(&self) -> Guard<'_, T> {
        self.time(lock(&self.mutex))
    }
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl<T> Drop for Guard<'_, T> {
    fn drop(&mut self) {
        self.held_ns
            .fetch_add(self.since.elapsed().as_nanos() as u64, Relaxed);
    }
}
