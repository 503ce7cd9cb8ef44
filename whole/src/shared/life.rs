//! The life of a detached job, as a pure state machine with a half on each machine: the host's [`Life`], and the
//! [`Collector`] of each `--attach`. Both decide, and their callers act.
//!
//! | rule | so |
//! |---|---|
//! | A job ends with its last process. | No writer is killed behind a status of 0. |
//! | Its status reaches the host's disk after its output and its changes. | A job without one is lost. |
//! | The host gives the status only when it has no changes left. | Home collects nothing that is incomplete. |
//! | Home reports, notes that in its record, has the host forget, and removes the record. | Each step can be repeated. |
//!
//! Statuses are those of waitpid(2).

use libc::{SIGKILL, SIGTERM};

use super::job::{FAILED, NOT_WRITTEN};

/// Fetches after which an `--attach` gives up. One may have found the changes locked by another.
const FETCHES_MAX: u8 = 3;

/// A job as its host knows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Life {
    /// Its runtime waits for the command.
    #[default]
    Waiting,
    /// It has processes. A cancellation has sent them this signal last.
    Running(Option<i32>),
    /// Its last process has ended, and it has this status.
    Ended(i32, Durable),
    /// Its runtime has ended before all of it was durable.
    Lost,
}

/// What outlasts the runtime of a job that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durable {
    /// Nothing so far: its container waits for room on the disk.
    Pending,
    /// Its output.
    Output,
    /// Also its changes, at home or saved, and its status.
    All,
    /// Nothing, and no more is tried: it is collected, or the disk has stayed full.
    Never,
}

/// What happens to a job on its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// Its command is about to start.
    Began,
    /// `--cancel`, or the time limit of a queue.
    Cancelled,
    /// The processes have had their time after SIGTERM.
    GraceExpired,
    /// The last process has ended. The status is the command's, or SIGKILL if the container was killed.
    Emptied(i32),
    /// The output is on the disk.
    OutputSynced,
    /// The output will not reach the disk.
    OutputAbandoned,
    /// The container has ended, and each change is on home's disk or saved.
    ChangesSecured,
    /// Home has reported its end.
    Collected,
}

/// What the host has to do after an [`Event`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Send SIGTERM to all processes, and report when [their time](Event::GraceExpired) is over.
    Terminate,
    /// Send SIGKILL to all processes.
    Kill,
    /// Put the status on the disk.
    CommitStatus,
    /// Remove the output and the status.
    Remove,
}

/// Where the changes of a job are that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changes {
    /// All are on home's disk.
    AtHome,
    /// Some need a fetch.
    Saved,
    /// A fetch has them, and may still fail.
    InTransit,
}

/// What the host does for an `--attach`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// It shows the output so far.
    Show,
    /// It shows nothing yet: no output precedes the files.
    Wait,
    /// It has home fetch the changes first.
    Fetch,
    /// It shows the rest of the output, and gives this status.
    End(i32),
}

impl Life {
    /// Returns the life of a job whose runtime has ended, and has left this `status` on the disk.
    pub fn found(status: Option<i32>) -> Life {
        status.map_or(Life::Lost, |status| Life::Ended(status, Durable::All))
    }

    /// Takes in an `event`. One that does not apply changes nothing.
    pub fn apply(&mut self, event: Event) -> Option<Action> {
        use Life::{Ended, Lost, Running, Waiting};
        let action;
        (*self, action) = match (*self, event) {
            (Waiting, Event::Began) => (Running(None), None),
            (Running(None), Event::Cancelled) => (Running(Some(SIGTERM)), Some(Action::Terminate)),
            (Running(Some(SIGTERM)), Event::GraceExpired) => {
                (Running(Some(SIGKILL)), Some(Action::Kill))
            }
            // A command's success says nothing of the other processes that the signal has ended.
            (Running(Some(signal)), Event::Emptied(0)) => (Ended(signal, Durable::Pending), None),
            (Running(_), Event::Emptied(status)) => (Ended(status, Durable::Pending), None),
            (Ended(status, Durable::Pending), Event::OutputSynced) => {
                (Ended(status, Durable::Output), None)
            }
            (Ended(status, Durable::Pending), Event::OutputAbandoned) => {
                (Ended(status, Durable::Never), None)
            }
            (Ended(status, Durable::Output), Event::ChangesSecured) => {
                (Ended(status, Durable::All), Some(Action::CommitStatus))
            }
            (Ended(status, _), Event::Collected) => {
                (Ended(status, Durable::Never), Some(Action::Remove))
            }
            (life @ (Waiting | Lost), Event::Collected) => (life, Some(Action::Remove)),
            (life, _) => (life, None),
        };
        action
    }

    /// Returns its status, once it has ended.
    pub fn status(self) -> Option<i32> {
        match self {
            Life::Waiting | Life::Running(_) => None,
            Life::Ended(status, _) => Some(status),
            Life::Lost => Some(SIGKILL),
        }
    }

    /// Whether it has processes, or output that is only in memory.
    pub fn needs_container(self) -> bool {
        matches!(self, Life::Running(_) | Life::Ended(_, Durable::Pending))
    }

    /// Answers an `--attach`, which `leaves_saved` changes if it cannot fetch them. Only the `changes` of a job that
    /// has ended are asked for.
    pub fn answer(self, leaves_saved: bool, changes: impl FnOnce() -> Changes) -> Answer {
        let Some(status) = self.status() else {
            return Answer::Show;
        };
        match changes() {
            Changes::Saved if !leaves_saved => Answer::Fetch,
            Changes::InTransit if !leaves_saved => Answer::Wait,
            _ => Answer::End(status),
        }
    }
}

/// One `--attach` or `--cancel` at home.
#[derive(Debug, Clone, Copy)]
pub struct Collector {
    /// What it does next. A step whose connection is lost is repeated.
    pub step: Step,
    /// Whether it is a `--cancel`.
    pub cancels: bool,
    /// Whether it has given up fetching the job's changes.
    pub leaves_saved: bool,
    fetches: u8,
    has_conflicts: bool,
}

/// A step of a [`Collector`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Show the job's output.
    Follow,
    /// Fetch its saved changes.
    Fetch,
    /// Tell the user the problems of a job with this status.
    Report(i32),
    /// Note in the record that the host may have nothing of the job, have the host forget it, remove the record, and
    /// end with this status.
    Collect(i32),
    /// End with this status, and leave the job to another `--attach`.
    Leave(i32),
}

/// The result of a [`Step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The host's answer was [`Answer::Fetch`].
    Unfetched,
    /// It was [`Answer::End`] with this status.
    Ended(i32),
    /// A fetch has ended with this status.
    Fetched(i32),
    /// The user has been told the problems, if there are any.
    Reported(bool),
}

impl Collector {
    /// Begins an `--attach`, which `cancels` the job or not.
    pub fn new(cancels: bool) -> Collector {
        Collector {
            step: Step::Follow,
            cancels,
            leaves_saved: false,
            fetches: 0,
            has_conflicts: false,
        }
    }

    /// Takes in the result of the present step.
    pub fn advance(&mut self, progress: Progress) {
        self.step = match (self.step, progress) {
            (Step::Follow, Progress::Unfetched) if self.fetches < FETCHES_MAX => Step::Fetch,
            (Step::Follow, Progress::Unfetched) => {
                self.leaves_saved = true;
                Step::Follow
            }
            (Step::Fetch, Progress::Fetched(status)) => {
                self.fetches += 1;
                self.has_conflicts |= status == NOT_WRITTEN << 8;
                self.leaves_saved = status == FAILED << 8;
                Step::Follow
            }
            (Step::Follow, Progress::Ended(status)) => Step::Report(status),
            (Step::Report(status), Progress::Reported(has_problems)) => {
                let is_flawed = has_problems || self.has_conflicts || self.leaves_saved;
                let status = if status == 0 && is_flawed {
                    NOT_WRITTEN << 8
                } else {
                    status
                };
                // Otherwise a job whose changes home can never take could not be got rid of.
                match self.leaves_saved && !self.cancels {
                    true => Step::Leave(status),
                    false => Step::Collect(status),
                }
            }
            (step, _) => step,
        };
    }
}
