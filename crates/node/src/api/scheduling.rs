//! What the scheduler of a job tells its node daemon, and asks of it. Nodes are named.

use std::collections::BTreeMap;

use cluster::explanation::Why;
use cluster::learned::Entry;
use serde::{Deserialize, Serialize};

/// The job that asks for offers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Asker {
    /// A random number that identifies it.
    pub job: u64,
    /// The cores that it holds now; `None`: as before.
    pub cores: Option<BTreeMap<String, f64>>,
    /// Whether it has yet to be told what earlier jobs have learned.
    pub is_new: bool,
}

/// A [claim](cluster::grants::Claim) for one process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Claim {
    /// The process.
    pub pid: i32,
    /// Where it runs; `None`: it has not started.
    pub from: Option<String>,
    /// Where it is to run.
    pub to: String,
    /// The cores that it needs.
    pub cores: f64,
    /// Its memory in bytes.
    pub memory: u64,
    /// Seconds of home's budget for moves.
    pub charge: f64,
}

/// A move that is over.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Moved {
    /// The process.
    pub pid: i32,
    /// The name of its program.
    pub name: String,
    /// The node that it was to leave.
    pub from: String,
    /// The node to which it was to go.
    pub to: String,
    /// The reason of the move.
    pub why: Why,
    /// The same [in words](super::reason).
    pub reason: String,
    /// Whether it has moved, or why not; `None`: that was not tried.
    pub result: Option<Result<(), String>>,
    /// Seconds that the move has taken beyond its charge.
    pub overdrawn: f64,
}

/// What has happened in a job since its last report.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Report {
    /// Its granted moves.
    pub moved: Vec<Moved>,
    /// What it has learned, with CPU times as on a core of home.
    pub lessons: Vec<Entry>,
    /// Whether it is over, and holds nothing any more.
    pub has_ended: bool,
}

impl Report {
    /// Whether it says nothing.
    pub fn is_empty(&self) -> bool {
        self.moved.is_empty() && self.lessons.is_empty() && !self.has_ended
    }
}
