//! A host's replica of home's files, for jobs that run there as a whole. Pure: no I/O, clock or thread.
//!
//! The replica answers a job's calls at once, and logs each change. Home applies the log in order, and reports its own changes.
//! `docs/design/whole.md` has the rules.
//!
//! | file | concept |
//! |---|---|
//! | `name.rs`, `attr.rs` | names, ids and attributes of files |
//! | `acl.rs`, `volume.rs` | access control lists; home's mounts |
//! | `messages.rs` | requests, home's updates, and the changes of the log |
//! | `directory.rs`, `content.rs`, `node.rs` | what is known of one file |
//! | `log.rs` | changes that home has not applied yet |
//! | `replica.rs` | the tree, and queries |
//! | `replica/names.rs`, `replica/writes.rs`, `replica/attributes.rs` | the job's changes |
//! | `replica/attempts.rs`, `replica/room.rs` | changes whose result only home knows; home's free room |
//! | `replica/spools.rs`, `replica/opens.rs` | written content that home has; files that processes have open |
//! | `lock.rs`, `replica/locks.rs` | the locks that home holds for the job |
//! | `replica/sending.rs`, `replica/updates.rs` | the log's way home, and home's answers |
//! | `salvage.rs`, `replica/unmade.rs` | changes that home has not made, for a later job |
//! | `replica/losses.rs` | the files and the jobs that a failure concerns |
//! | `inventory.rs`, `replica/absence.rs` | a replica without home, and what a new deputy gets |
#![forbid(unsafe_code)]

pub mod acl;
mod attr;
mod content;
mod directory;
pub mod event;
pub mod inventory;
mod lock;
mod log;
mod messages;
mod name;
mod node;
pub mod pid_file;
mod replica;
pub mod salvage;
mod volume;

pub use attr::{Attr, Denied, Kind, Ownership, Seal, Time, Version, Xattrs, is_shown_xattr};
pub use content::{CHUNK_BYTES, Extent, SpoolId};
pub use lock::{Family, Level, Lock};
pub use log::{Batch, Step};
pub use messages::{ANYBODY, Attempt, Author, Change, Found, Request, Seen, Seq, Update, Verdict};
pub use name::{Name, NodeId, Place};
pub use replica::{Effect, Handover, NewMode, Refusal, Replica, SetAttr, Stat, Unmade, Write};
pub use volume::{Mount, Rules, Space, Volume};
