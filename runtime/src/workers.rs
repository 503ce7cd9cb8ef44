//! Threads that receive notifications: as many as calls wait at once.
//!
//! One listener serves all threads under one filter. Whichever worker is free takes the next
//! notification and stays with it until it is answered: a guest with one thread is served by one
//! worker, without a dispatcher.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use sys::seccomp::{Listener, Notification};

use crate::background::Helpers;

/// Most workers that stay without anything to do.
const IDLE_WORKERS_MAX: usize = 4;

/// Answers one notification. Each worker has its own, with the buffers that it reuses.
pub(crate) type Serve = Box<dyn FnMut(&Listener, &Notification)>;

/// Workers of one listener.
pub(crate) struct Pool {
    pub(crate) listener: Listener,
    threads: Helpers,
    new_worker: Box<dyn Fn() -> Serve + Send + Sync>,
    /// Threads under the filter.
    users: AtomicUsize,
    workers: AtomicUsize,
    idle: AtomicUsize,
}

impl Pool {
    pub(crate) fn new(
        listener: Listener,
        threads: &Helpers,
        new_worker: Box<dyn Fn() -> Serve + Send + Sync>,
    ) -> Arc<Pool> {
        Arc::new(Pool {
            listener,
            threads: threads.clone(),
            new_worker,
            users: 0.into(),
            workers: 0.into(),
            idle: 0.into(),
        })
    }

    /// Counts one more thread under the filter.
    pub(crate) fn join(self: &Arc<Self>) {
        self.users.fetch_add(1, Ordering::SeqCst);
        self.reinforce();
    }

    /// Counts one thread fewer.
    pub(crate) fn leave(&self) {
        self.users.fetch_sub(1, Ordering::SeqCst);
    }

    /// Starts a worker if none is free while another thread could make a call.
    fn reinforce(self: &Arc<Self>) {
        if self.idle.load(Ordering::SeqCst) > 0
            || self.workers.load(Ordering::SeqCst) >= self.users.load(Ordering::SeqCst)
        {
            return;
        }
        self.workers.fetch_add(1, Ordering::SeqCst);
        self.idle.fetch_add(1, Ordering::SeqCst);
        let pool = Arc::clone(self);
        self.threads.run(Box::new(move || pool.work()));
    }

    fn work(self: &Arc<Self>) {
        let mut serve = (self.new_worker)();
        loop {
            match self.listener.receive() {
                Ok(call) => {
                    self.idle.fetch_sub(1, Ordering::SeqCst);
                    self.reinforce();
                    serve(&self.listener, &call);
                    if self.idle.fetch_add(1, Ordering::SeqCst) >= IDLE_WORKERS_MAX {
                        break;
                    }
                }
                // No thread is left under the filter.
                Err(_) if self.listener.is_over() => break,
                // The caller was killed or interrupted.
                Err(_) => {}
            }
        }
        self.idle.fetch_sub(1, Ordering::SeqCst);
        self.workers.fetch_sub(1, Ordering::SeqCst);
    }
}
