//! What home and a host say to each other. Paths of delegations are [canonical](crate::path).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::attrs::Attrs;
use crate::listing::Listing;
use crate::observations::Report;

/// Most bytes in one [`Op::Read`], [`Op::Write`] or [`Update::Data`].
pub const DATA_MAX: u64 = 1 << 20;
/// Longest file that a host keeps for later jobs when a guest has read all of it.
pub const KEPT_MAX: u64 = 64 << 20;
/// Most bytes that a host requests before it has received them, for one file.
pub const WINDOW_MAX: u64 = 32 << 20;

/// Number of a delegation, unique within a job.
pub type DelegationId = u64;

/// From home to a host. Updates travel in numbered batches, each of which is applied at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    /// Grants a delegation, or replaces its state.
    Grant(Box<Delegation>),
    /// Ends a delegation. The host answers with [`Op::Forget`] if home has its file open.
    Recall(DelegationId),
    /// Content of a file.
    Data {
        /// The file.
        id: DelegationId,
        /// Offset of `data`.
        offset: u64,
        /// At most [`DATA_MAX`] bytes.
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
    /// This file will probably be read: fetch its content unless that is on the host.
    Prefetch(DelegationId),
    /// Ends all write credit.
    RevokeCredit,
}

/// The rights of a host over one path, or over one open file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegation {
    /// Its number.
    pub id: DelegationId,
    /// `None`: it is for one open file, and ends with that.
    #[serde(with = "serde_bytes")]
    pub path: Option<Vec<u8>>,
    /// `None`: the path names nothing.
    pub inode: Option<Inode>,
    /// It has changed so lately that a signal which preceded the change may still be in transit.
    pub is_recent: bool,
}

/// A file of any type, with the rights that are delegated over it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inode {
    /// Its type.
    pub kind: Kind,
    /// Whether access(2) allows `X_OK`.
    pub is_executable: bool,
    /// Home has it open for reading, so guests may open it.
    pub is_open: bool,
    /// It is a regular file whose content and digest a host gets only after an open, and keeps only in memory.
    pub is_private: bool,
    /// It is a regular file whose content a host may get before a guest opens it.
    pub is_prefetched: bool,
    /// Its attributes, if they are delegated.
    pub attrs: Option<Attrs>,
}

impl Inode {
    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.kind, Kind::Directory(_))
    }
}

/// The type of an [`Inode`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A directory, with its entries if those are delegated.
    Directory(Option<Arc<Listing>>),
    /// A regular file.
    File {
        /// Length in bytes.
        size: u64,
        /// What is known of its content.
        content: Content,
    },
    /// A symbolic link, with its target.
    Symlink(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The end of a pipe that a guest writes. It is recalled with its last reader.
    Pipe,
}

/// What is known of the content of a regular file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Nobody has opened the file yet.
    Unexamined,
    /// Home has not hashed it: it is too large, or too new.
    Unhashed,
    /// Its digest.
    Hashed(Digest),
}

/// The identity of a file's content, and what a mapping or a seek needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// BLAKE3.
    #[serde(with = "serde_bytes")]
    pub hash: [u8; 32],
    /// Device that `/proc/PID/maps` shows.
    pub device: (u32, u32),
    /// Inode that it shows.
    pub inode: u64,
    /// Whether a mapping may be executed.
    pub may_execute: bool,
    /// Whether it is known to have no hole, lseek(2).
    pub is_dense: bool,
}

/// What a guest does with a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Need {
    /// It reads its attributes, or checks that it exists.
    Attrs,
    /// It opens it for reading.
    Open,
}

/// A path, which is absolute but need not be canonical, and its use.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Want {
    /// The path.
    #[serde(with = "serde_bytes")]
    pub path: Vec<u8>,
    /// Its use.
    pub need: Need,
}

/// An entry of a host's log. Home applies them in order, and answers none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "pid, fd, offset and their like need no words")]
pub enum Op {
    /// Asks for the delegations that resolve a path.
    Want(Want),
    /// Asks for content, for process `pid`, or with 0 for none yet.
    Read {
        pid: i32,
        id: DelegationId,
        offset: u64,
        bytes: u64,
    },
    /// The host does not use this delegation any more.
    Forget(DelegationId),
    /// A write to a regular file or a [pipe](Opened::Pipe): at `offset`, or at the descriptor's.
    Write {
        pid: i32,
        fd: i32,
        offset: Option<u64>,
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
    /// The rest of the write credit of this descriptor is not used.
    ReturnCredit { pid: i32, fd: i32 },
    /// A process has mapped a file, as content with this hash.
    Map {
        pid: i32,
        id: DelegationId,
        hash: [u8; 32],
    },
    /// A process has unmapped the file with these numbers in `/proc/PID/maps`.
    Unmap {
        pid: i32,
        device: (u32, u32),
        inode: u64,
    },
    /// A call that the deputy of `pid` makes before it executes another request.
    Deputy { pid: i32, call: DeputyCall },
    /// Later entries and requests wait until all deputies have made their calls.
    Barrier,
    /// Paths that the program with this number has used.
    Used { program: u32, paths: Vec<Want> },
    /// What the lookups of a process have found.
    Observed { pid: i32, report: Report },
}

/// A call that the host has answered already.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "pid, fd, offset and their like need no words")]
pub enum DeputyCall {
    /// Opens a delegated file for reading, as `fd`.
    Open {
        id: DelegationId,
        flags: i32,
        fd: i32,
    },
    /// Duplicates descriptor `from` as `fd`.
    Dup { from: i32, fd: i32, cloexec: bool },
    /// The same where `fd` is open, as dup3(2) does.
    Replace { from: i32, fd: i32, cloexec: bool },
    /// Closes a descriptor.
    Close(i32),
    /// Sets the offset.
    Seek { fd: i32, offset: u64 },
    /// Sets `FD_CLOEXEC`.
    SetCloexec { fd: i32, cloexec: bool },
}

/// The delegations that are to come with the reply to a forwarded call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    /// All updates that home has sent so far.
    pub updates: bool,
    /// The [`View`] of the process.
    pub view: bool,
    /// Its [`Descriptors`].
    pub descriptors: bool,
    /// An [`OpenFile`].
    pub file: Option<AskFile>,
}

/// The part of an [`Ask`] about an open file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AskFile {
    /// Its descriptor; `None`: the result of the call.
    pub fd: Option<i32>,
    /// The host knows all descriptors that refer to it.
    pub is_private: bool,
    /// It is used so often that home is to find that out.
    pub is_hot: bool,
    /// Write credit in bytes, if it is a regular file.
    pub credit: u64,
    /// Whether [`Opened::Pipe`] is wanted if it is a pipe, and what is known of its writers.
    pub writers: Option<Writers>,
    /// Its `FD_CLOEXEC`, if the call sets that.
    pub cloexec: Option<bool>,
    /// Only the right to close it is wanted, without its file and content.
    pub only_close: bool,
}

/// What a host knows of the descriptors by which a pipe can be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Writers {
    /// Nothing: home is to search for them.
    Unknown,
    /// Home has found only this one, which has been neither duplicated nor shared since.
    OnlyThis,
}

impl AskFile {
    /// Asks for the file that an open with these `flags` makes.
    pub(crate) fn opened(flags: i32) -> AskFile {
        AskFile {
            is_private: true,
            cloexec: Some(flags & libc::O_CLOEXEC != 0),
            ..AskFile::default()
        }
    }
}

/// Home's answer to an [`Ask`], made after the call.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// Number of a batch of updates. The process has been sent all signals that preceded it.
    pub seen: u64,
    /// As asked.
    pub view: Option<View>,
    /// As asked, unless there are too many.
    pub descriptors: Option<Descriptors>,
    /// As asked, if the file can be delegated.
    pub file: Option<OpenFile>,
}

/// What paths mean to a process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// User and group id, if the process has the rights, root and mounts of the home proxy. Otherwise paths are not
    /// resolved for it.
    pub ids: Option<[u32; 2]>,
    /// Its working directory.
    pub cwd: Option<DelegationId>,
}

/// The descriptor table of a deputy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptors {
    /// Those that are open.
    pub open: Vec<i32>,
    /// The first one that the host may not allocate.
    pub limit: i32,
    /// The record locks of the process.
    pub locks: Locks,
}

/// On which files a process may have record locks. Closing any descriptor of a file releases them, fcntl(2).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Locks {
    /// On none.
    None,
    /// On those that it has open for writing, which are not delegated for reading.
    Written,
    /// On any.
    #[default]
    Any,
}

/// The rights of a host over an open file description.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenFile {
    /// Its status flags: `F_GETFL` of fcntl(2).
    pub flags: i32,
    /// Its file, if that is delegated.
    pub inode: Option<DelegationId>,
    /// Its offset, if no other process can use that meanwhile.
    pub offset: Option<u64>,
    /// Bytes that may be written without home.
    pub credit: u64,
    /// What it is.
    pub kind: Opened,
}

/// The type of an [`OpenFile`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Opened {
    /// A regular file or a directory.
    #[default]
    File,
    /// A pipe that nobody else can write, so its room is certain. Its [`inode`](OpenFile::inode) is recalled with its last reader.
    Pipe,
    /// `/dev/null`, open for writing.
    Null,
}
