//! Changes that home has not made, by paths and final states. They mean something without the container and its deputy.
//!
//! Nobody knows how much of the log home has applied when it is lost. So each item has [`Marks`], by which a later job recognises the
//! file at home, and making an item twice does no harm.

use std::ffi::OsString;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::attr::{Kind, Time, Xattrs};
use crate::content::SpoolId;

/// Begins the name of a changed file whose remaining links the job has never seen. It has that name while it is
/// written.
pub const IN_TRANSIT: &str = ".homenode-linked-";

/// What a file has at home unless somebody else has changed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    /// Its type.
    pub kind: Kind,
    /// The text of a symbolic link.
    pub target: ByteBuf,
    /// The lower half of its inode number. `None`: home has not confirmed its creation.
    pub ino: Option<u32>,
    /// One of these, or [`Time::DATED_BACK`].
    pub mtimes: Vec<Time>,
}

/// A file that home may have under names that it has lost. Paths are relative to the root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// All paths that it may have at home.
    pub paths: Vec<OsString>,
    /// If it is needed under a new name, a directory on its mount that keeps its path. It can wait there.
    pub shelter: Option<OsString>,
    /// How to recognise it.
    pub marks: Marks,
}

/// Where a range of a file's content comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Only home has it.
    Home,
    /// The job has written it.
    Job,
    /// It is a hole.
    Hole,
}

/// A file as the job has left it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields of stat(2)")]
pub struct Outcome {
    /// Its names, at least one.
    pub paths: Vec<OsString>,
    pub mode: u16,
    pub size: u64,
    pub mtime: Time,
    pub xattrs: Xattrs,
    /// Whether the job has set its mode or its extended attributes.
    pub has_new_attributes: bool,
    /// All of its content, in order.
    pub parts: Vec<(Origin, Range<u64>)>,
    pub marks: Marks,
}

/// All that home may lack.
#[derive(Debug, Default)]
pub struct Salvage {
    /// In no order.
    pub departures: Vec<Departure>,
    /// The files that a lost job has written, and has removed when it was told of its end. No other item depends on
    /// them.
    pub cleanup: Vec<Departure>,
    /// Each with the spool that has what the job has written. Directories come first, from the top down.
    pub outcomes: Vec<(Outcome, Option<SpoolId>)>,
}

impl Salvage {
    /// Whether home lacks nothing but the cleanup, and the times of directories.
    pub fn is_empty(&self) -> bool {
        let is_trivial = |(outcome, _): &(Outcome, _)| {
            outcome.marks.kind == Kind::Directory && !outcome.has_new_attributes
        };
        self.departures.is_empty() && self.outcomes.iter().all(is_trivial)
    }
}
