//! Attributes of files.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// A time of the wall clock.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Time {
    /// Seconds since 1970.
    pub seconds: i64,
    /// Nanoseconds within that second.
    pub nanos: u32,
}

impl Time {
    /// The mtime of an incomplete file: older than any of its sources. Some tools take 0 for a missing file.
    pub const DATED_BACK: Time = Time {
        seconds: 1,
        nanos: 0,
    };

    /// Whether a file system can show this time as `stored`. SMB keeps 100 ns, exFAT 10 ms, sshfs seconds, and FAT only
    /// even ones.
    pub fn is_stored_as(self, stored: Time) -> bool {
        let (own, cut) = (self.nanos_after(Time::default()), self.nanos_after(stored));
        let units = [1, 100, 1000, 10_000_000, 1_000_000_000, 2_000_000_000];
        units.into_iter().any(|unit| own.rem_euclid(unit) == cut)
    }

    /// Returns the nanoseconds by which this time is later than `other`.
    pub fn nanos_after(self, other: Time) -> i128 {
        let nanos = |time: Time| i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos);
        nanos(self) - nanos(other)
    }
}

/// The type of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the types of inode(7)")]
pub enum Kind {
    #[default]
    File,
    Directory,
    Symlink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
}

/// How a file belongs to the user. A container has only the user's ids, and its kernel changes no file of another owner.
///
/// `access` is what home grants the user, as the three bits `rwx`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "described above")]
pub enum Ownership {
    /// The user owns the file.
    Own,
    /// Another user owns the file, but it has to appear as the user's, who may write or rename it.
    Lent { access: u8 },
    /// The file appears as nobody's.
    Foreign { access: u8, is_in_group: bool },
}

/// What a confined job may not do with a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denied {
    /// Reading its content, or its listing.
    pub reading: bool,
    /// Any change of the file, or of its entries.
    pub writing: bool,
}

/// What chattr(1) forbids.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "its attributes a and i")]
pub enum Seal {
    #[default]
    None,
    AppendOnly,
    Immutable,
}

/// Extended attributes by their names.
pub type Xattrs = BTreeMap<ByteBuf, ByteBuf>;

/// Whether a job sees the extended attribute with this `name`.
pub fn is_shown_xattr(name: &[u8]) -> bool {
    name.starts_with(b"user.") || crate::acl::is_list(name)
}

/// The attributes of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields of stat(2)")]
pub struct Attr {
    pub kind: Kind,
    /// The permission bits.
    pub mode: u16,
    pub ownership: Ownership,
    /// What `--confine` denies although the mode allows it.
    pub denied: Denied,
    pub seal: Seal,
    /// Whether home sends its content only to a call that waits, and the host keeps none of it.
    pub is_private: bool,
    /// Whether the host may prefetch its content. Home checks that again.
    pub is_prefetched: bool,
    /// Id of the mount: no link or rename leads from one to another. An id is never used again.
    pub mount: u64,
    /// Tells contents apart where device, inode number, size and times cannot.
    pub token: u64,
    pub device: u64,
    pub ino: u64,
    pub nlink: u32,
    pub size: u64,
    pub blocks: u64,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
    /// `None`: its file system does not record the time of creation.
    pub born: Option<Time>,
    /// The text of a symbolic link.
    pub target: ByteBuf,
    pub xattrs: Xattrs,
}

impl Attr {
    /// Returns the version of the file's content.
    pub fn version(&self) -> Version {
        Version {
            token: self.token,
            device: self.device,
            ino: self.ino,
            size: self.size,
            mtime: self.mtime,
            ctime: self.ctime,
        }
    }

    /// Returns the permission bits with which a container's kernel grants what home would.
    pub fn shown_mode(&self) -> u16 {
        // The kernel sends no opens, so only the mode can refuse one. Files that can be copied keep theirs.
        let hidden = match self.kind {
            Kind::File if self.denied.reading => 0o777,
            _ => 0,
        };
        let (access, shift) = match self.ownership {
            Ownership::Own => return self.mode & !hidden,
            Ownership::Lent { access } => (access, 6),
            Ownership::Foreign {
                access,
                is_in_group,
            } => (access, if is_in_group { 3 } else { 0 }),
        };
        (self.mode & !(7 << shift) | u16::from(access & 7) << shift) & !hidden
    }
}

/// Names one content of one of home's files, also for later containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields of stat(2)")]
pub struct Version {
    /// See [`Attr::token`].
    pub token: u64,
    pub device: u64,
    pub ino: u64,
    pub size: u64,
    pub mtime: Time,
    pub ctime: Time,
}

#[test]
fn a_time_is_only_rounded_down_to_a_unit() {
    let time = |seconds, nanos| Time { seconds, nanos };
    let is_stored = |(seconds, nanos)| time(7, 123_456_789).is_stored_as(time(seconds, nanos));
    assert!(
        [
            (7, 123_456_789),
            (7, 123_456_700),
            (7, 120_000_000),
            (7, 0),
            (6, 0)
        ]
        .into_iter()
        .all(is_stored)
    );
    assert!(
        ![(8, 0), (5, 0), (7, 123_456_788), (6, 123_456_789)]
            .into_iter()
            .any(is_stored)
    );
}
