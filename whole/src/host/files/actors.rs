//! Which tasks have changed files. One that has not can start again at home if this host is lost.
//!
//! A request of the kernel names a thread, whose session is that of a job's leader. A change of any other session
//! counts for all tasks. A temporary file of the task's own does not count: its next run makes another.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use foldhash::{HashMap, HashSet};
use replica::NodeId;
use sys::thread::lock;

use crate::host::processes::Processes;
use crate::shared::job::{Spec, Work};
use crate::shared::wire::JobId;

/// The mode of mkstemp(3).
const TEMPORARY_MODE: u16 = 0o600;

#[derive(Default)]
pub(crate) struct Actors {
    pub(crate) processes: OnceLock<Arc<Processes>>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The tasks that have changed nothing, and their directories for temporary files.
    untouched: HashSet<JobId>,
    directories: HashSet<PathBuf>,
    /// The job of each session, and the session of each thread that has made a change since a job has begun or ended.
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
    /// A job is about to start.
    pub(crate) fn begin(&self, job: JobId, spec: &Spec) {
        let mut known = lock(&self.known);
        known.settle();
        known.sessions.clear();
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

    /// `None`: no task cares. Inside, `None`: the session is unknown.
    fn session(&self, thread: u32) -> Option<Option<i32>> {
        let known = lock(&self.known);
        (!known.untouched.is_empty()).then_some(())?;
        let cached = known.sessions.get(&thread).copied();
        drop(known);
        Some(cached.unwrap_or_else(|| {
            let session = self.processes.get().and_then(|all| all.session(thread));
            lock(&self.known).sessions.insert(thread, session);
            session
        }))
    }

    /// A `thread` is about to change or remove a `file`, or else to give a name.
    pub(crate) fn note(&self, thread: u32, file: impl FnOnce() -> Option<NodeId>) {
        if let Some(session) = self.session(thread) {
            let (file, mut known) = (file(), lock(&self.known));
            if session.is_none() || file.and_then(|id| known.temporary.get(&id).copied()) != session
            {
                known.acting.insert(session);
            }
        }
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
        std::mem::take(&mut known.untold)
    }
}
