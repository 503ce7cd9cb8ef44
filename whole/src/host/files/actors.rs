//! Which job makes a change. A failure concerns only that job.
//!
//! A request of the kernel names a thread. Its session, or that of an ancestor, is that of a job's leader. Any other
//! change counts for all jobs.

use std::sync::{Arc, Mutex};

use foldhash::HashMap;
use replica::{ANYBODY, Author};
use sys::thread::lock;

use crate::host::processes::Processes;
use crate::shared::job::Work;
use crate::shared::wire::JobId;

pub(crate) struct Actors {
    processes: Arc<Processes>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    running: HashMap<JobId, Work>,
    /// The job of each session, and the session of each thread that has made a change since the last batch.
    jobs: HashMap<i32, JobId>,
    sessions: HashMap<u32, Option<i32>>,
}

impl Actors {
    pub(super) fn new(processes: &Arc<Processes>) -> Actors {
        Actors {
            processes: Arc::clone(processes),
            known: Mutex::default(),
        }
    }

    /// A job is about to start.
    pub(crate) fn begin(&self, job: JobId, work: Work) {
        self.forget_threads();
        lock(&self.known).running.insert(job, work);
    }

    /// Its leader has this `session`.
    pub(crate) fn lead(&self, job: JobId, session: i32) {
        lock(&self.known).jobs.insert(session, job);
    }

    /// Its first process has ended, and home has been told of its changes.
    pub(crate) fn end(&self, job: JobId) {
        let mut known = lock(&self.known);
        known.running.remove(&job);
        known.jobs.retain(|_, other| *other != job);
    }

    /// Whether a job runs beside others that are no part of it.
    pub(crate) fn are_several(&self) -> bool {
        let running = &lock(&self.known).running;
        running.len() > 1 && running.values().any(|work| *work == Work::Command)
    }

    /// Returns the session of a `thread`, or that of the job from which it descends.
    fn find_session(&self, mut thread: u32) -> Option<i32> {
        loop {
            let (session, parent) = self.processes.session(thread)?;
            if parent <= 1 || lock(&self.known).jobs.contains_key(&session) {
                return Some(session);
            }
            thread = parent;
        }
    }

    /// Returns the job of a `thread`.
    pub(crate) fn author(&self, thread: u32) -> Author {
        let known = lock(&self.known);
        if known.running.len() <= 1 {
            return known.running.keys().next().copied().unwrap_or(ANYBODY);
        }
        let cached = known.sessions.get(&thread).copied();
        drop(known);
        let session = cached.unwrap_or_else(|| self.find_session(thread));
        let mut known = lock(&self.known);
        known.sessions.insert(thread, session);
        (session.and_then(|session| known.jobs.get(&session).copied())).unwrap_or(ANYBODY)
    }

    /// Call it now and then: the ids of threads are used again.
    pub(crate) fn forget_threads(&self) {
        lock(&self.known).sessions.clear();
    }
}
