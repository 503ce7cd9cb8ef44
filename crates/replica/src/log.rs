//! The log: changes of the job in their order, until they are sent home.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use crate::attr::Version;
use crate::content::SpoolId;
use crate::messages::{Attempt, Change, Seen, Seq};
use crate::name::NodeId;

#[derive(Debug)]
pub(crate) enum Entry {
    Change(Change),
    /// All content that is unsent at its turn. It stands where the first of those writes was made, so no later change overtakes it.
    Data(NodeId),
    /// The times that a file has at its turn. It stands where the last change was made, so the file looks finished no sooner.
    Times(NodeId),
}

/// A change on its way home.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields of Change::Write")]
pub enum Step {
    /// One that is complete.
    Change(Change),
    /// A [`Change::Write`] whose data are in a spool file.
    Write {
        file: Seen,
        spool: SpoolId,
        range: Range<u64>,
        is_append: bool,
    },
    /// A [`Change::Write`] whose data are those of a former `version` of home, or else a [`Change::Incomplete`].
    Restore {
        file: Seen,
        version: Version,
        range: Range<u64>,
    },
}

impl Step {
    /// Returns the file that it changes.
    pub fn subject(&self) -> Option<NodeId> {
        match self {
            Step::Change(Change::Attempt(_, attempt)) => Some(attempt.subject()),
            Step::Change(change) => change.subject(),
            Step::Write { file, .. } | Step::Restore { file, .. } => Some(file.node),
        }
    }

    /// Returns about the bytes that it takes on its way.
    pub fn bytes(&self) -> u64 {
        const CHANGE_BYTES: u64 = 256;
        CHANGE_BYTES
            + match self {
                Step::Write { range, .. } | Step::Restore { range, .. } => range.end - range.start,
                Step::Change(
                    Change::Xattr {
                        value: Some(bytes), ..
                    }
                    | Change::Create { target: bytes, .. }
                    | Change::Attempt(
                        _,
                        Attempt::Xattr {
                            value: Some(bytes), ..
                        }
                        | Attempt::Create { target: bytes, .. },
                    ),
                ) => bytes.len() as u64,
                Step::Change(_) => 0,
            }
    }
}

/// Steps that are sent together.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    /// In the order of the log.
    pub steps: Vec<Step>,
    /// With them home has all entries up to this one.
    pub reached: Seq,
}

#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) entries: BTreeMap<Seq, Entry>,
    /// The steps that are left of the entry that is being sent, and its number.
    pub(crate) steps: VecDeque<Step>,
    pub(crate) current: Seq,
    /// Changes that have been sent, without the data of writes. Home has made each when it has applied the entry with that number.
    pub(crate) unconfirmed: VecDeque<(Seq, Change)>,
    /// The last number that has been given out.
    pub(crate) head: Seq,
    /// Home may learn of the entries up to this one by other means, so none of them may be dropped.
    pub(crate) barrier: Seq,
    pub(crate) sent: Seq,
    pub(crate) applied: Seq,
}

impl Log {
    pub(crate) fn push(&mut self, entry: Entry) -> Seq {
        self.head += 1;
        self.entries.insert(self.head, entry);
        self.head
    }

    /// Whether the entry with this number is unsent, and nothing can tell home of it.
    pub(crate) fn can_drop(&self, seq: Seq) -> bool {
        seq > self.barrier && self.entries.contains_key(&seq)
    }
}
