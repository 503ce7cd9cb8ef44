//! Reasons why a process does not migrate.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a process stays where it is. Its `Display` is for the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The recalled body is not on its host: it is about to be made, or has ended.
    NoBody,
    /// The process has ended.
    Ended,
    /// The process is stopped by a signal.
    Stopped,
    /// A signal has stopped a process that shares its memory, while both were about to migrate.
    GroupInterrupted,
    /// A process that shares its memory is stopped, and may be waiting for this one to continue it.
    GroupStopped,
    /// A process that was to migrate with it has ended.
    GroupChanged,
    /// Home has only wanted a snapshot.
    Snapshot,
    /// Its snapshot would have more pages than home has asked for.
    TooLarge,
    /// The process continues while its memory is pre-copied.
    Precopy,
    /// No node can execute the instruction at which a thread is stopped, so that thread gets its signal.
    NoProcessor,
    /// Another transient reason.
    Busy(String),
    /// Something that the process has, and that cannot migrate.
    Obstacle(String),
}

impl Refusal {
    /// Whether another attempt can succeed although the program does nothing. A call that works only at home is then
    /// repeated; otherwise it fails.
    pub fn is_transient(&self) -> bool {
        !matches!(self, Refusal::GroupStopped | Refusal::Obstacle(_))
    }

    /// Returns the refusal of a process that shares memory with process `other`, to which this one applies.
    #[must_use]
    pub fn of_sharer(&self, other: i32) -> Refusal {
        let why = format!("it shares memory with process {other}: {self}");
        match self {
            Refusal::Busy(_) | Refusal::GroupChanged => Refusal::Busy(why),
            _ => Refusal::Obstacle(why),
        }
    }
}

/// A reason that is only known in words counts as lasting.
impl From<String> for Refusal {
    fn from(why: String) -> Refusal {
        Refusal::Obstacle(why)
    }
}

impl From<&str> for Refusal {
    fn from(why: &str) -> Refusal {
        Refusal::Obstacle(why.to_owned())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::NoBody => "it is not running on its host now",
            Refusal::Ended => "it has ended",
            Refusal::Stopped => "it is stopped",
            Refusal::GroupInterrupted | Refusal::GroupStopped => {
                "a process that shares its memory is stopped"
            }
            Refusal::GroupChanged => "a process that shared its memory has ended meanwhile",
            Refusal::Snapshot => "its snapshot is taken",
            Refusal::TooLarge => "it has not run long enough for a snapshot of this size",
            Refusal::Precopy => "its memory is copied first",
            Refusal::NoProcessor => {
                "no node of the job has a processor that executes its instruction"
            }
            Refusal::Busy(why) | Refusal::Obstacle(why) => why,
        })
    }
}
