//! The container's jobs, and the problems that they are to tell.

use std::sync::Arc;

use foldhash::HashMap;
use replica::{ANYBODY, Seq};

use crate::deputy::mirror::Authors;
use crate::shared::detached::Record;
use crate::shared::job::Work;
use crate::shared::wire::{Closing, Ending, Flow, JobId, StreamId};

/// Most problems that wait for a job to tell them.
const PROBLEMS_MAX: usize = 40;

#[derive(Default)]
pub(crate) struct Jobs {
    pub(crate) by_id: HashMap<JobId, Job>,
    pub(crate) last: JobId,
    /// The last job that is no part of a job at home.
    pub(crate) last_command: JobId,
    /// No process is left of the jobs up to this one, and their changes end with this entry.
    pub(crate) idle: (JobId, Seq),
    /// Whether a task has started again at home, so that no further change of the container may be made.
    pub(crate) has_restarts: bool,
    /// Problems that have come while no job ran.
    pub(crate) untold: Vec<String>,
    /// That of the container's detached job. It takes all problems.
    pub(crate) record: Option<Arc<Record>>,
}

pub(crate) struct Job {
    pub(crate) work: Work,
    /// The pid of its mosexec.
    pub(crate) stand_in: i32,
    /// Whether home has got a change, output or a connection of it, or has given it input.
    pub(crate) has_arrived: bool,
    /// Whether it has closed one of its streams since its client was last told.
    pub(crate) has_closed: bool,
    /// Whether it waits for none of its changes any more: home has applied them, or the user has given it up.
    pub(crate) is_finished: bool,
    pub(crate) ending: Option<Result<Ending, String>>,
    pub(crate) problems: Vec<String>,
}

impl Job {
    pub(crate) fn new(work: Work, stand_in: i32) -> Job {
        Job {
            work,
            stand_in,
            has_arrived: false,
            has_closed: false,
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
            .filter(|(_, job)| !job.is_finished && job.work != Work::Keeper);
        jobs.map(|(id, _)| *id).collect()
    }

    /// Marks a job as finished. Returns those that are not.
    pub(crate) fn finish(&mut self, id: JobId) -> Authors {
        self.by_id
            .entry(id)
            .and_modify(|job| job.is_finished = true);
        self.unfinished()
    }

    /// Records that some process of the container has acted on home.
    pub(crate) fn note_arrival(&mut self) {
        self.working().for_each(|job| job.has_arrived = true);
    }

    /// Records a step of a stream that a job has inherited, and that `comes_home` or else goes to the host.
    pub(crate) fn note_flow(&mut self, id: StreamId, flow: &Flow, comes_home: bool) {
        // mosexec hears the console itself.
        if let StreamId::Inherited(job, 1..) = id
            && let Some(job) = self.by_id.get_mut(&job)
        {
            match flow {
                Flow::Data { is_peeked, .. } => job.has_arrived |= !is_peeked,
                // Nobody has read the input.
                Flow::Credit(0) => {}
                Flow::Credit(_)
                | Flow::End {
                    how: Closing::Shutdown,
                    ..
                } => job.has_arrived |= comes_home,
                _ => job.has_closed |= comes_home,
            }
        }
    }

    /// Whether all that runs in the container could start again at home.
    pub(crate) fn is_expendable(&mut self) -> bool {
        self.idle.0 >= self.last_command
            && self
                .working()
                .all(|job| job.work == Work::Task && !job.has_arrived)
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
