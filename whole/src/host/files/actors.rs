//! Which job makes a change. A failure concerns only that job, and a task without changes can start again at home.
//!
//! A request of the kernel names a thread. Its session, or that of an ancestor, is that of a job's leader. Any other
//! change counts for all jobs. A task's own temporary file does not bind it: its next run makes another.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use foldhash::{HashMap, HashSet};
use replica::{ANYBODY, Author, NodeId};
use sys::thread::lock;

use crate::host::processes::Processes;
use crate::shared::job::{Spec, Work};
use crate::shared::wire::JobId;

/// The mode of mkstemp(3).
const TEMPORARY_MODE: u16 = 0o600;

pub(crate) struct Actors {
    processes: Arc<Processes>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    running: HashMap<JobId, Work>,
    /// The tasks that have changed nothing, and their directories for temporary files.
    untouched: HashSet<JobId>,
    directories: HashSet<PathBuf>,
    /// The job of each session, and the session of each thread that has made a change since the last batch.
    jobs: HashMap<i32, JobId>,
    sessions: HashMap<u32, Option<i32>>,
    /// The session that has made each temporary file.
    temporary: HashMap<NodeId, i32>,
    /// The sessions that have made changes, and the tasks of which home has not been told that.
    acting: HashSet<Option<i32>>,
    untold: Vec<JobId>,
}

impl Known {
    /// Finds the tasks of the sessions that have acted. It is done late: a leader names its session after its start.
    fn settle(&mut self) {
        for session in std::mem::take(&mut self.acting) {
            let own = session.and_then(|session| self.jobs.get(&session));
            let touched = self
                .untouched
                .extract_if(|job| own.is_none_or(|own| own == job));
            self.untold.extend(touched);
        }
    }
}

impl Actors {
    pub(super) fn new(processes: &Arc<Processes>) -> Actors {
        Actors {
            processes: Arc::clone(processes),
            known: Mutex::default(),
        }
    }

    /// A job is about to start.
    pub(crate) fn begin(&self, job: JobId, spec: &Spec) {
        let mut known = lock(&self.known);
        known.settle();
        known.sessions.clear();
        known.running.insert(job, spec.work);
        if spec.work == Work::Task {
            known.untouched.insert(job);
            known.directories.extend(spec.temporary_directories());
        }
    }

    /// Its leader has this `session`.
    pub(crate) fn lead(&self, job: JobId, session: i32) {
        lock(&self.known).jobs.insert(session, job);
    }

    /// Its first process has ended, and home has been told of its changes.
    pub(crate) fn end(&self, job: JobId) {
        let mut known = lock(&self.known);
        known.settle();
        known.untouched.remove(&job);
        known.running.remove(&job);
        known.jobs.retain(|_, other| *other != job);
        let Known {
            temporary,
            jobs,
            untouched,
            directories,
            ..
        } = &mut *known;
        temporary.retain(|_, session| jobs.contains_key(session));
        directories.retain(|_| !untouched.is_empty());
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

    /// `None`: it does not matter. Inside, `None`: the session is unknown.
    fn session(&self, thread: u32) -> Option<Option<i32>> {
        let known = lock(&self.known);
        (!known.untouched.is_empty() || known.running.len() > 1).then_some(())?;
        let cached = known.sessions.get(&thread).copied();
        drop(known);
        Some(cached.unwrap_or_else(|| {
            let session = self.find_session(thread);
            lock(&self.known).sessions.insert(thread, session);
            session
        }))
    }

    /// Returns the job of a `thread`.
    pub(crate) fn author(&self, thread: u32) -> Author {
        let (session, known) = (self.session(thread), lock(&self.known));
        let job = match session {
            Some(session) => session.and_then(|session| known.jobs.get(&session)),
            None => known
                .running
                .keys()
                .next()
                .filter(|_| known.running.len() == 1),
        };
        job.copied().unwrap_or(ANYBODY)
    }

    /// A `thread` is about to change or remove a `file`, or else to give a name. Returns its job.
    pub(crate) fn note(&self, thread: u32, file: impl FnOnce() -> Option<NodeId>) -> Author {
        if let Some(session) = self.session(thread) {
            let (file, mut known) = (file(), lock(&self.known));
            if session.is_none() || file.and_then(|id| known.temporary.get(&id).copied()) != session
            {
                known.acting.insert(session);
            }
        }
        self.author(thread)
    }

    /// Returns the session of a `thread` that makes a file with this `mode`, if that is temporary by its `directory`.
    pub(crate) fn makes_temporary(
        &self,
        thread: u32,
        mode: u16,
        directory: impl FnOnce() -> PathBuf,
    ) -> Option<i32> {
        let session = (mode == TEMPORARY_MODE).then(|| self.session(thread))???;
        let directory: &Path = &directory();
        lock(&self.known)
            .directories
            .contains(directory)
            .then_some(session)
    }

    /// That `session` has made such a `file`.
    pub(crate) fn add_temporary(&self, file: NodeId, session: i32) {
        lock(&self.known).temporary.insert(file, session);
    }

    /// Returns the tasks that have made their first change since the last call.
    pub(crate) fn take(&self) -> Vec<JobId> {
        let mut known = lock(&self.known);
        known.settle();
        // The ids of threads are used again.
        known.sessions.clear();
        std::mem::take(&mut known.untold)
    }
}
