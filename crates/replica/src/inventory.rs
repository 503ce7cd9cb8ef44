//! What a replica takes home's files to be, for a deputy that has no record of it. Ids stay, so the job's open files
//! do.

use serde::{Deserialize, Serialize};

use crate::attr::{Kind, Time};
use crate::name::{NodeId, Place};

/// A name, and the file that it leads to. The names of a directory follow that directory's own.
pub type Item = (Place, Option<Expected>);

/// A file as home has it, unless somebody has changed it there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields of Found and Attr")]
pub struct Expected {
    pub node: NodeId,
    pub epoch: u32,
    pub kind: Kind,
    pub mode: u16,
    pub mount: u64,
    /// `None`: home has not confirmed its creation.
    pub ino: Option<u64>,
    pub nlink: u32,
    pub size: u64,
    pub mtime: Time,
    pub history: History,
    /// Whether the replica has all names of the directory.
    pub is_complete: bool,
    /// Whether a job has looked it up.
    pub is_used: bool,
}

/// Who has changed a file last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum History {
    /// Home, which has given it this ctime and this time of birth.
    Home(Time, Option<Time>),
    /// The job, and home has confirmed that.
    Confirmed,
    /// The job, and the salvage that comes with the inventory has the change.
    Salvaged,
}

/// All names that a replica knows.
#[derive(Debug)]
pub struct Inventory {
    /// The root directory.
    pub root: Expected,
    /// All other names.
    pub items: Vec<Item>,
    /// The highest id that home has given out, as far as the replica knows.
    pub last_node: NodeId,
}
