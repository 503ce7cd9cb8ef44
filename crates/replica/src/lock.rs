//! The locks that home holds for a container. Each covers a whole file.

use serde::{Deserialize, Serialize};

/// The kinds of locks. They do not exclude each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Family {
    /// Of flock(2).
    Flock,
    /// Of fcntl(2), whether a process or an open file owns them.
    Record,
}

/// How much a lock excludes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the operations of flock(2)")]
pub enum Level {
    #[default]
    Free,
    Shared,
    Exclusive,
}

/// A level that a lock is raised or lowered to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "described by their types")]
pub struct Lock {
    pub family: Family,
    pub level: Level,
    /// Orders the steps: a raise does not wait for the log, and so can overtake a lowering.
    pub serial: u64,
}
