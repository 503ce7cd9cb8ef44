//! What a replica and home say about files.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::attr::{Attr, Kind, Time};
use crate::event::Event;
use crate::lock::Lock;
use crate::name::{Name, NodeId, Place};
use crate::volume::{Mount, Volume};

/// The number of an entry of the log. The first is 1.
pub type Seq = u64;
/// The job that has made a change.
pub type Author = u64;
/// The author of a change that may be for any running job, as that of a daemon.
pub const ANYBODY: Author = 0;

/// What a replica lacks. Home answers with updates, or with [`Update::Unlisted`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request {
    /// One name. Unless its directory is large, home sends all.
    Lookup(Place),
    /// All names of a directory.
    List(NodeId),
    /// The present state of the mount that has this file.
    Volume(NodeId),
    /// The changes in an [unchecked](Update::Unchecked) tree.
    Check(NodeId),
}

impl Request {
    /// Returns the directory that the request is about.
    pub fn dir(&self) -> NodeId {
        match self {
            Request::Lookup(place) => place.dir,
            Request::List(dir) | Request::Volume(dir) | Request::Check(dir) => *dir,
        }
    }
}

/// A file as home has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// Its id.
    pub node: NodeId,
    /// Counts the changes that home has made to the file. Those of the log do not count.
    pub epoch: u32,
    /// Its attributes.
    pub attr: Attr,
}

/// A file as the job has seen it. Home finds a conflict by the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// Its id.
    pub node: NodeId,
    /// The last [`Found::epoch`] that the replica has taken in.
    pub epoch: u32,
}

/// Home's state, in the order in which home has found it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    /// Home has yet to look for changes in the trees of these directories, for the job that starts in this round.
    Unchecked(u64, Vec<NodeId>),
    /// Names of a directory, and their files.
    Entries {
        /// The directory.
        dir: NodeId,
        /// `None`: the name does not exist.
        entries: Vec<(Name, Option<Found>)>,
        /// The directory has no names beyond those that home has sent.
        is_complete: bool,
    },
    /// A request about this directory has failed with this errno.
    Unlisted(NodeId, i32),
    /// A name exists, but its directory does not list it.
    Hidden(Place),
    /// Home has changed a file.
    Changed(Found),
    /// These files have no name at home any more. Home remembers them until [`Change::Release`].
    Gone(Vec<NodeId>),
    /// The updates that follow reflect the log up to this entry.
    Applied(Seq),
    /// The attributes that the log has left a file with.
    Settled(NodeId, Attr),
    /// After a conflict this file has another name and inode, and needs all that the job has written again. With `true`
    /// it also needs the rest of the job's version.
    Diverted(NodeId, bool),
    /// A file that the job has created has this inode number.
    Created(NodeId, u64),
    /// A file that an attempt has created has got this mode.
    NewMode(NodeId, u16),
    /// These files may be prefetched from now on: a job has begun to work in their project.
    Prefetched(Vec<NodeId>),
    /// Home keeps a file that the job has written and then removed. It has this mtime there.
    Spared(NodeId, Time),
    /// The job's writes have given an unfinished file this mtime. After a power cut nobody dates the file back.
    Written(NodeId, Time),
    /// A change of this file in the present batch has failed. The replica keeps the job's version.
    Failed(NodeId),
    /// Jobs that still run have a part in the failures of these files, so the next withdrawal leaves them out.
    Retained(Vec<NodeId>),
    /// The replica gives its versions of failed files up. Home's follow.
    Withdrawn,
    /// The state of a mount.
    Volume(u64, Volume),
    /// All mounts, each behind those above it.
    Mounts(Vec<Mount>),
    /// What has become of the [`Change::Attempt`] with this number.
    Attempted(Seq, Verdict),
    /// What processes at home have done to cause the updates before.
    Events(Vec<Event>),
}

/// A change that the job waits for, because only home knows its result. The replica has not made it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields of the changes with these names")]
pub enum Attempt {
    Create {
        place: Place,
        node: NodeId,
        kind: Kind,
        mode: u16,
        target: ByteBuf,
    },
    Link {
        place: Place,
        node: NodeId,
    },
    Rename {
        from: Place,
        to: Place,
        node: NodeId,
        replaced: Option<Seen>,
        is_exchange: bool,
    },
    Mode {
        node: NodeId,
        mode: u16,
    },
    Xattr {
        node: NodeId,
        name: ByteBuf,
        value: Option<ByteBuf>,
    },
    /// open(2) for writing.
    Open(Seen),
    /// fallocate(2), with or without `FALLOC_FL_KEEP_SIZE`.
    Allocate {
        file: Seen,
        range: Range<u64>,
        keeps_size: bool,
    },
    /// statvfs(3), of the mount that has this file.
    Measure(NodeId),
}

/// Home's answer to an [`Attempt`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// Home has made it.
    Made,
    /// It has failed with this errno, which the job gets.
    Refused(i32),
    /// It depends on a change that has failed. The replica logs it, so that both are saved.
    Postponed,
}

/// A change that home is to make. One that `is_exclusive` has told the job that nobody else has got its new name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the arguments of the calls that are named")]
pub enum Change {
    /// mknod(2), mkdir(2) or symlink(2). The file has its `locks` before its name. If it `joins`, it becomes the file that home has
    /// made under that name meanwhile: the job has only locked it, or appended to it.
    Create {
        place: Place,
        node: NodeId,
        kind: Kind,
        mode: u16,
        target: ByteBuf,
        locks: Vec<Lock>,
        joins: bool,
        is_exclusive: bool,
    },
    /// link(2).
    Link {
        place: Place,
        node: NodeId,
        is_exclusive: bool,
    },
    /// unlink(2) or rmdir(2).
    Remove { place: Place, file: Seen },
    /// rename(2), or with `is_exchange` renameat2(2).
    Rename {
        from: Place,
        to: Place,
        node: NodeId,
        replaced: Option<Seen>,
        is_exchange: bool,
        is_exclusive: bool,
    },
    /// The job still reads a file whose last name the next change removes. Home keeps it open until [`Change::Release`].
    Keep(NodeId),
    /// The replica will not name this file again.
    Release(NodeId),
    /// truncate(2).
    Truncate { file: Seen, size: u64 },
    /// pwrite(2). An append goes to the end of the file, wherever that is at home.
    Write {
        file: Seen,
        offset: u64,
        is_append: bool,
        data: ByteBuf,
    },
    /// fallocate(2) with `FALLOC_FL_PUNCH_HOLE`.
    Punch { file: Seen, range: Range<u64> },
    /// chmod(2).
    Mode { node: NodeId, mode: u16 },
    /// setxattr(2), or without a value removexattr(2).
    Xattr {
        node: NodeId,
        name: ByteBuf,
        value: Option<ByteBuf>,
    },
    /// utimensat(2). It finishes a file: home holds a written file open until this change.
    Times {
        file: Seen,
        atime: Option<Time>,
        mtime: Time,
    },
    /// fsync(2).
    Sync(NodeId),
    /// The same for a call that has returned already. If it fails, nothing that the job has done since may become
    /// known.
    PromisedSync(NodeId),
    /// Lowers a lock that home holds for the job.
    Unlock { node: NodeId, lock: Lock },
    /// The replica has ignored an update of this name, because a change of it was pending. Home is to send it again.
    RefreshName(Place),
    /// The same for the attributes of a file.
    RefreshFile(NodeId),
    /// Home is to send [`Update::Settled`] for a file again.
    Settle(NodeId),
    /// All that [`Update::Diverted`] has asked for precedes this entry.
    Resent(NodeId),
    /// The host lacks a part of what [`Update::Diverted`] has asked for.
    Incomplete(NodeId),
    /// These jobs have made the further changes of the batch.
    By(Vec<Author>),
    /// Home answers with [`Update::Attempted`] and this number.
    Attempt(Seq, Attempt),
}

impl Attempt {
    /// Returns the change that has its effect, if there is one.
    pub fn change(self) -> Option<Change> {
        // The job has not been told anything yet.
        let is_exclusive = false;
        Some(match self {
            Attempt::Create {
                place,
                node,
                kind,
                mode,
                target,
            } => {
                let (locks, joins) = (Vec::new(), false);
                Change::Create {
                    place,
                    node,
                    kind,
                    mode,
                    target,
                    locks,
                    joins,
                    is_exclusive,
                }
            }
            Attempt::Link { place, node } => Change::Link {
                place,
                node,
                is_exclusive,
            },
            Attempt::Rename {
                from,
                to,
                node,
                replaced,
                is_exchange,
            } => Change::Rename {
                from,
                to,
                node,
                replaced,
                is_exchange,
                is_exclusive,
            },
            Attempt::Mode { node, mode } => Change::Mode { node, mode },
            Attempt::Xattr { node, name, value } => Change::Xattr { node, name, value },
            Attempt::Open(_) | Attempt::Allocate { .. } | Attempt::Measure(_) => return None,
        })
    }

    /// Returns the name that it gives to a file.
    pub fn new_name(&self) -> Option<&Place> {
        match self {
            Attempt::Create { place, .. }
            | Attempt::Link { place, .. }
            | Attempt::Rename { to: place, .. } => Some(place),
            _ => None,
        }
    }

    /// Returns the file that it is about.
    pub fn subject(&self) -> NodeId {
        match self {
            Attempt::Create { node, .. }
            | Attempt::Link { node, .. }
            | Attempt::Rename { node, .. }
            | Attempt::Mode { node, .. }
            | Attempt::Xattr { node, .. }
            | Attempt::Measure(node) => *node,
            Attempt::Open(file) | Attempt::Allocate { file, .. } => file.node,
        }
    }
}

impl Change {
    /// Returns the names that it changes.
    pub fn places(&self) -> Vec<&Place> {
        match self {
            Change::Create { place, .. }
            | Change::Link { place, .. }
            | Change::Remove { place, .. } => vec![place],
            Change::Rename { from, to, .. } => vec![from, to],
            _ => Vec::new(),
        }
    }

    /// Returns its file, if it is an fsync.
    pub fn synced(&self) -> Option<NodeId> {
        match self {
            Change::Sync(id) | Change::PromisedSync(id) => Some(*id),
            _ => None,
        }
    }

    /// Returns the file that it changes.
    pub fn subject(&self) -> Option<NodeId> {
        match self {
            Change::Create { node, .. }
            | Change::Link { node, .. }
            | Change::Rename { node, .. }
            | Change::Mode { node, .. }
            | Change::Xattr { node, .. }
            | Change::Sync(node)
            | Change::PromisedSync(node) => Some(*node),
            Change::Remove { file, .. }
            | Change::Truncate { file, .. }
            | Change::Write { file, .. }
            | Change::Punch { file, .. }
            | Change::Times { file, .. } => Some(file.node),
            Change::Keep(_)
            | Change::Release(_)
            | Change::Unlock { .. }
            | Change::RefreshName(_)
            | Change::RefreshFile(_)
            | Change::Settle(_)
            | Change::Resent(_)
            | Change::Incomplete(_)
            | Change::By(_)
            | Change::Attempt(..) => None,
        }
    }

    /// Returns each name that it takes from a file, with the file.
    pub(crate) fn departures(&self) -> Vec<(&Place, NodeId)> {
        match self {
            Change::Remove { place, file } => vec![(place, file.node)],
            Change::Rename {
                from,
                to,
                node,
                replaced,
                ..
            } => {
                let replaced = replaced.map(|other| (to, other.node));
                replaced.into_iter().chain([(from, *node)]).collect()
            }
            _ => Vec::new(),
        }
    }
}
