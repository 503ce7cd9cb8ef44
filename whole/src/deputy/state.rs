//! What the deputy's threads know of the container and its jobs.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use protocol::contact::REPORTED_AFTER;
use replica::{ANYBODY, Seq};

use super::fifos;
use super::mirror::Authors;
use crate::shared::detached::Record;
use crate::shared::job::Work;
use crate::shared::requests::Started;
use crate::shared::sockets::Addresses;
use crate::shared::stream::Stream;
use crate::shared::wire::{self, Closing, Ending, Flow, JobId, Process, Progress, StreamId};

/// Most problems that wait for a job to tell them.
const PROBLEMS_MAX: usize = 40;

#[derive(Default)]
pub(super) struct State {
    /// What each job is told at its start. `None`: the container is not ready.
    pub(super) ready: Option<Started>,
    /// The pid of the host's runtime.
    pub(super) runtime: u32,
    pub(super) applied: Seq,
    /// See [`wire::ToHome::Unsent`].
    pub(super) unsent: (Vec<(Seq, OsString)>, u64),
    /// The changes that did not reach home and that the host keeps, and how often it has named them.
    pub(super) saved: Vec<wire::Summary>,
    pub(super) savings: u64,
    /// Since when the host is silent, and how long it is waited for, if the user is to know that.
    pub(super) silence: Option<(Instant, Duration)>,
    /// When its last message has come.
    pub(super) heard: Option<Instant>,
    /// A line for the user while a new login waits for approval.
    pub(super) approval: Option<String>,
    /// Bytes of streams since their sum was last checked.
    pub(super) unchecked_bytes: usize,
    pub(super) jobs: HashMap<JobId, Job>,
    pub(super) streams: HashMap<StreamId, Arc<Stream>>,
    /// Connections that have no stream yet.
    pub(super) connecting: usize,
    pub(super) fifos: fifos::Fifos,
    /// Whether descriptors have been passed that cannot cross, and no job has said so.
    pub(super) has_unpassed: bool,
    /// Whether the disk of the host's cache has no room, and no job has said so.
    pub(super) has_full_cache: bool,
    /// See [`wire::ToHome::Made`]. The first job names them.
    pub(super) made: Vec<String>,
    pub(super) addresses: Addresses,
    /// For the key of each command that has run, the number of used files when its history was written.
    pub(super) histories: HashMap<[u8; 32], usize>,
    /// The checks of trees that the host has asked for.
    pub(super) awaited_checks: u64,
    /// The last job that is no part of a job at home.
    pub(super) last_command: JobId,
    /// Whether a task has started again at home, so that no further change of the container may be made.
    pub(super) has_restarts: bool,
    /// The requests that calls have waited for.
    pub(super) round_trips: u64,
    /// What the deputy had used when the last task ended.
    pub(super) accounted: super::running::Usage,
    pub(super) last_job: JobId,
    /// The device of that job's `/dev/shm`.
    pub(super) shared_memory: Option<u64>,
    /// No process is left of the jobs up to this one, and their changes end with this entry.
    pub(super) idle: (JobId, Seq),
    pub(super) linger: Duration,
    pub(super) idle_since: Option<Instant>,
    /// Connections that are being served.
    pub(super) clients: usize,
    pub(super) progress: Progress,
    /// The host's last answer to [`ToHost::List`], and the number of its answers.
    pub(super) processes: Vec<Process>,
    pub(super) listings: u64,
    /// Problems that have come while no job ran.
    pub(super) untold: Vec<String>,
    /// See [`wire::ToHome::Closing`].
    pub(super) is_closing: bool,
    pub(super) is_ending: bool,
    /// Whether the host has ended the container with all changes at home.
    pub(super) has_ended: bool,
    /// Why the host is gone.
    pub(super) lost: Option<String>,
    /// That of the container's detached job. It takes all problems.
    pub(super) record: Option<Arc<Record>>,
    /// See [`wire::Handover::End`].
    pub(super) ends_at_logout: bool,
}

pub(super) struct Job {
    pub(super) work: Work,
    /// The pid of its mosexec.
    pub(super) stand_in: i32,
    /// Whether home has got a change, output or a connection of it, or has given it input.
    pub(super) has_arrived: bool,
    /// Whether it has closed one of its streams since its client was last told.
    pub(super) has_closed: bool,
    /// Whether it waits for none of its changes any more: home has applied them, or the user has given it up.
    pub(super) is_finished: bool,
    pub(super) ending: Option<Result<Ending, String>>,
    pub(super) problems: Vec<String>,
}

impl Job {
    pub(super) fn new(work: Work, stand_in: i32) -> Job {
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

impl State {
    /// Returns the jobs that the user or a build waits for.
    pub(super) fn working_jobs(&mut self) -> impl Iterator<Item = &mut Job> {
        self.jobs
            .values_mut()
            .filter(|job| job.work != Work::Keeper)
    }

    /// Returns the jobs that are not [finished](Job::is_finished).
    pub(super) fn unfinished_jobs(&self) -> Authors {
        let jobs = self
            .jobs
            .iter()
            .filter(|(_, job)| !job.is_finished && job.work != Work::Keeper);
        jobs.map(|(id, _)| *id).collect()
    }

    /// Marks a job as finished. Returns those that are not.
    pub(super) fn finish(&mut self, id: JobId) -> Authors {
        self.jobs.entry(id).and_modify(|job| job.is_finished = true);
        self.unfinished_jobs()
    }

    /// Records that some process of the container has acted on home.
    pub(super) fn note_arrival(&mut self) {
        self.working_jobs().for_each(|job| job.has_arrived = true);
    }

    /// Records a step of a stream that a job has inherited, and that `comes_home` or else goes to the host.
    pub(super) fn note_flow(&mut self, id: StreamId, flow: &Flow, comes_home: bool) {
        // mosexec hears the console itself.
        if let StreamId::Inherited(job, 1..) = id
            && let Some(job) = self.jobs.get_mut(&job)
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
    pub(super) fn is_expendable(&mut self) -> bool {
        self.idle.0 >= self.last_command
            && self
                .working_jobs()
                .all(|job| job.work == Work::Task && !job.has_arrived)
    }

    pub(super) fn has_processes(&self) -> bool {
        self.idle.0 < self.last_job
    }

    pub(super) fn is_idle(&self) -> bool {
        self.jobs.is_empty() && !self.has_processes() && self.applied >= self.idle.1
    }

    /// Whether the link is out, or the host has left a ping of this `time` unanswered for too long.
    pub(super) fn is_silent_since(&self, time: Instant) -> bool {
        self.silence.is_some() || self.heard < Some(time) && time.elapsed() >= REPORTED_AFTER
    }

    pub(super) fn takes_jobs(&self) -> bool {
        !self.is_closing && !self.is_ending && self.lost.is_none()
    }

    /// Has all jobs tell these problems, or else the next one.
    pub(super) fn add_problems(&mut self, problems: &[String]) {
        if (self.record.as_ref()).is_some_and(|record| record.add_problems(problems).is_ok()) {
            return;
        } else if self.working_jobs().next().is_none() {
            self.leave_untold(problems);
        }
        self.working_jobs()
            .for_each(|job| add_some(&mut job.problems, problems));
    }

    /// Has each of these `problems` told by its authors, or by the next job if all of those have ended.
    pub(super) fn blame(&mut self, problems: &[(Authors, Vec<String>)]) {
        for (authors, lines) in problems {
            if self.record.is_some() || authors.contains(&ANYBODY) {
                self.add_problems(lines);
            } else if authors.iter().any(|id| self.jobs.contains_key(id)) {
                let jobs = self.jobs.iter_mut().filter(|(id, _)| authors.contains(id));
                jobs.for_each(|(_, job)| add_some(&mut job.problems, lines));
            } else {
                self.leave_untold(lines);
            }
        }
    }

    pub(super) fn leave_untold(&mut self, problems: &[String]) {
        add_some(&mut self.untold, problems);
    }
}

fn add_some(list: &mut Vec<String>, problems: &[String]) {
    let room = PROBLEMS_MAX.saturating_sub(list.len());
    list.extend(problems.iter().take(room).cloned());
}
