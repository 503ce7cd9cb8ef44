//! The container's jobs, and the problems that they are to tell.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use foldhash::HashMap;
use replica::{ANYBODY, Seq};

use crate::deputy::mirror::Authors;
use crate::shared::detached::Record;
use crate::shared::job::Work;
use crate::shared::wire::{Ending, JobId};

/// Most problems that wait for a job to tell them.
const PROBLEMS_MAX: usize = 40;
const DIRECTORIES_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Jobs {
    pub(crate) by_id: HashMap<JobId, Job>,
    pub(crate) last: JobId,
    /// The last job that is no part of a job at home.
    pub(crate) last_command: JobId,
    pub(crate) has_had_keeper: bool,
    /// Where the latest jobs have started.
    pub(crate) directories: Vec<PathBuf>,
    /// No process is left of the jobs up to this one, and their changes end with this entry.
    pub(crate) idle: (JobId, Seq),
    /// Problems that have come while no job ran.
    pub(crate) untold: Vec<String>,
    /// That of the container's detached job. It takes all problems.
    pub(crate) record: Option<Arc<Record>>,
}

pub(crate) struct Job {
    pub(crate) work: Work,
    /// The pid of its mosexec.
    pub(crate) stand_in: i32,
    /// Whether it waits for none of its changes any more: home has applied them, or the user has given it up.
    pub(crate) is_finished: bool,
    /// Whether its command is stopped, and since when that is known. `None`: it has never been.
    pub(crate) is_stopped: Option<(bool, Instant)>,
    pub(crate) ending: Option<Result<Ending, String>>,
    pub(crate) problems: Vec<String>,
}

impl Job {
    pub(crate) fn new(work: Work, stand_in: i32) -> Job {
        Job {
            work,
            stand_in,
            is_stopped: None,
            is_finished: false,
            ending: None,
            problems: Vec::new(),
        }
    }
}

impl Jobs {
    /// Returns the jobs that the user or a build waits for.
    pub(crate) fn working(&mut self) -> impl Iterator<Item = &mut Job> {
        self.by_id
            .values_mut()
            .filter(|job| job.work != Work::Keeper)
    }

    /// Returns the jobs that are not [finished](Job::is_finished).
    pub(crate) fn unfinished(&self) -> Authors {
        let jobs = self
            .by_id
            .iter()
            .filter(|(_, job)| !job.is_finished && !matches!(job.work, Work::Keeper | Work::Task));
        jobs.map(|(id, _)| *id).collect()
    }

    pub(crate) fn note_directory(&mut self, directory: &Path) {
        let directory = PathBuf::from(&*directory.to_string_lossy());
        self.directories.retain(|other| *other != directory);
        self.directories.insert(0, directory);
        self.directories.truncate(DIRECTORIES_MAX);
    }

    /// Marks a job as finished. Returns those that are not.
    pub(crate) fn finish(&mut self, id: JobId) -> Authors {
        self.by_id
            .entry(id)
            .and_modify(|job| job.is_finished = true);
        self.unfinished()
    }

    /// Whether all that runs in the container could start again at home.
    pub(crate) fn is_expendable(&mut self) -> bool {
        self.idle.0 >= self.last_command && self.working().all(|job| job.work == Work::Task)
    }

    pub(crate) fn has_processes(&self) -> bool {
        self.idle.0 < self.last
    }

    /// Has all jobs tell these problems, or else the next one.
    pub(crate) fn add_problems(&mut self, problems: &[String]) {
        if (self.record.as_ref()).is_some_and(|record| record.add_problems(problems).is_ok()) {
            return;
        } else if self.working().next().is_none() {
            self.leave_untold(problems);
        }
        self.working()
            .for_each(|job| add_some(&mut job.problems, problems));
    }

    /// Has each of these `problems` told by its authors, or by the next job if all of those have ended.
    pub(crate) fn blame(&mut self, problems: &[(Authors, Vec<String>)]) {
        for (authors, lines) in problems {
            if self.record.is_some() || authors.contains(&ANYBODY) {
                self.add_problems(lines);
            } else if authors.iter().any(|id| self.by_id.contains_key(id)) {
                let jobs = self.by_id.iter_mut().filter(|(id, _)| authors.contains(id));
                jobs.for_each(|(_, job)| add_some(&mut job.problems, lines));
            } else {
                self.leave_untold(lines);
            }
        }
    }

    pub(crate) fn leave_untold(&mut self, problems: &[String]) {
        add_some(&mut self.untold, problems);
    }
}

fn add_some(list: &mut Vec<String>, problems: &[String]) {
    let room = PROBLEMS_MAX.saturating_sub(list.len());
    list.extend(problems.iter().take(room).cloned());
}
