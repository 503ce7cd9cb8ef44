//! All deputies of a job, and the order of the signals that their hosts are notified of.

mod threads;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use image::capacity;
use protocol::messages::control::{BodyId, ToHost};
use reasons::Reason;
use sys::thread::{Ranked, lock};

use super::deputy::{Deputy, DeputyThread};
use super::parts::Part;
use crate::hosts::host::Host;
use crate::lock_order::SIGNALS;
use threads::Threads;

/// The deputies of a job.
pub(crate) struct Deputies {
    threads: Mutex<Threads>,
    /// Number of the last signal that a host was notified of.
    last_signal: Ranked<u64>,
}

impl Deputies {
    /// A job without deputies.
    pub(crate) fn new() -> Deputies {
        Deputies {
            threads: Mutex::default(),
            last_signal: Ranked::new(&SIGNALS, 0),
        }
    }

    /// Adds a thread, or replaces the one with its id.
    pub(crate) fn insert(&self, thread: &Arc<DeputyThread>) {
        lock(&self.threads).insert(thread);
    }

    /// Removes thread `tid`: it has ended, or is no deputy's any more.
    pub(crate) fn remove(&self, tid: i32) {
        if let Some(leader) = self.thread(tid).filter(|thread| thread.deputy.pid == tid) {
            leader.deputy.parts.close();
        }
        lock(&self.threads).remove(tid);
    }

    /// Checks that this many more threads can be served.
    ///
    /// # Errors
    /// They cannot.
    pub(crate) fn check_room(&self, threads: usize) -> Result<(), Reason> {
        match capacity::suffices_for(lock(&self.threads).count() + threads) {
            true => Ok(()),
            false => Err(Reason::TooManyThreads),
        }
    }

    /// Returns thread `tid`.
    pub(crate) fn thread(&self, tid: i32) -> Option<Arc<DeputyThread>> {
        lock(&self.threads).get(tid).cloned()
    }

    /// Returns thread `tid`, if its body is on `host`.
    pub(crate) fn thread_at(&self, host: &Arc<Host>, tid: i32) -> Option<Arc<DeputyThread>> {
        let thread = self.thread(tid);
        thread.filter(|thread| thread.deputy.is_at(host))
    }

    /// Returns the deputy of process `pid`, whose leader may have ended.
    pub(crate) fn deputy(&self, pid: i32) -> Option<Arc<Deputy>> {
        let threads = lock(&self.threads);
        let thread = threads.of(pid).next();
        thread.map(|thread| Arc::clone(&thread.deputy))
    }

    /// Returns the deputy of process `pid`, if its body is on `host`.
    pub(crate) fn deputy_at(&self, host: &Arc<Host>, pid: i32) -> Option<Arc<Deputy>> {
        self.deputy(pid).filter(|deputy| deputy.is_at(host))
    }

    /// Returns all threads of `deputy`.
    pub(crate) fn threads_of(&self, deputy: &Arc<Deputy>) -> Vec<Arc<DeputyThread>> {
        let threads = lock(&self.threads);
        let own = threads.of(deputy.pid);
        let own = own.filter(|thread| Arc::ptr_eq(&thread.deputy, deputy));
        own.cloned().collect()
    }

    /// Returns the leading threads of the guests on `host`.
    pub(crate) fn leaders_at(&self, host: &Arc<Host>) -> Vec<Arc<DeputyThread>> {
        let threads = lock(&self.threads);
        let leads = |thread: &&Arc<DeputyThread>| {
            thread.tid == thread.deputy.pid && thread.deputy.is_at(host)
        };
        threads.all().filter(leads).cloned().collect()
    }

    /// Whether `thread` has ended, or is no deputy's any more: another one may have its id.
    pub(crate) fn is_gone(&self, thread: &DeputyThread) -> bool {
        let now = self.thread(thread.tid);
        thread.is_over.load(Ordering::SeqCst)
            || now.is_none_or(|now| !Arc::ptr_eq(&now.deputy, &thread.deputy))
    }

    /// Drops the image and the predecessor of a `body` that runs on `host`. Returns `false` if its process has another body by now, or none.
    pub(crate) fn body_runs(&self, host: &Arc<Host>, body: BodyId) -> bool {
        let thread = self.thread_at(host, body.pid);
        let current = thread.filter(|thread| thread.deputy.body == body);
        match current {
            Some(thread) => {
                *lock(&thread.deputy.image) = None;
                thread.deputy.fallback().close();
                true
            }
            None => false,
        }
    }

    /// Notifies the host of `deputy` of a signal, by the message that is made for its number.
    pub(crate) fn tell_signal(&self, deputy: &Deputy, message: impl FnOnce(u64) -> ToHost) {
        let number = self.tell_host_of_signal(&deputy.host, message);
        deputy.signals.store(number, Ordering::SeqCst);
    }

    /// As [`tell_host_of_signal`], for a host that has no deputy of the process yet. Returns the
    /// number.
    pub(crate) fn tell_host_of_signal(
        &self,
        host: &Host,
        message: impl FnOnce(u64) -> ToHost,
    ) -> u64 {
        let mut last = lock(&self.last_signal);
        *last += 1;
        // Send under the lock: a host that has received one signal has received all with lower
        // numbers.
        host.tell(&message(*last));
        *last
    }

    /// Returns the number of the last signal that any host was notified of.
    pub(crate) fn last_signal(&self) -> u64 {
        *lock(&self.last_signal)
    }
}
