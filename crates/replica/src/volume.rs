//! Home's mounts: what they allow, and how much room they have.

use serde::{Deserialize, Serialize};

use crate::name::NodeId;

/// How much of a file system's answers a replica can foresee.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rules {
    /// It follows POSIX, and only home's kernel changes it.
    #[default]
    Local,
    /// The same, but it may refuse to rename a directory.
    Overlay,
    /// It follows POSIX, but lacks the flags of renameat2(2).
    Network,
    /// It may lack links, modes and special files.
    Unknown,
}

/// The size of a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields of statvfs(3)")]
pub struct Space {
    pub block_bytes: u32,
    pub blocks: u64,
    pub blocks_free: u64,
    pub blocks_available: u64,
    pub files: u64,
    pub files_free: u64,
    pub name_bytes_max: u32,
    /// Bytes that the user can still write. `None`: the file system states no size.
    pub room: Option<u64>,
}

/// The state of one of home's mounts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// What it does with changes.
    pub rules: Rules,
    /// Whether it refuses all of them.
    pub is_read_only: bool,
    /// Whether it has no disk that an fsync could wait for.
    pub is_in_memory: bool,
    /// Whether a name can exist that its directory does not list, as a key of autofs, `.zfs`, or another spelling.
    pub has_unlisted_names: bool,
    /// Whether the version of a file there stands for one content, so that a later container may rely on it.
    pub has_true_versions: bool,
    /// `None`: no job has touched it. Home has not asked its server anything, not even the attributes of its root.
    pub space: Option<Space>,
}

/// A mount that a container has to have, so that its programs see home's boundaries and flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Its root.
    pub node: NodeId,
    /// The device number of its file system.
    pub device: u64,
    /// Whether it has the option `ro`.
    pub is_read_only: bool,
    /// Whether it has the option `noexec`.
    pub is_noexec: bool,
}
