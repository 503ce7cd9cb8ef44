//! The inodes that the kernel has of one connection, and the two messages about them that fuser cannot express.
//!
//! An entry brings a file's attributes, which spares the kernel a second request. But the kernel makes the inode only
//! some time after the reply, and until then ignores an invalidation. So references are counted here as the kernel
//! counts them, and an invalidation is repeated while the kernel has a reference but no inode.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use fuser::{FileAttr, FileType, INodeNo, ReplyEntry};
use replica::Stat;
use sys::thread::lock;
use zerocopy::{Immutable, IntoBytes};

/// The time for which the kernel keeps what only an invalidation outdates.
pub(crate) const FOREVER: Duration = Duration::from_secs(1 << 30);

/// `FUSE_NOTIFY_INVAL_INODE` of `linux/fuse.h`.
const INVALIDATE_INODE: u32 = 2;
/// The pause before an invalidation is repeated, and the time after which the kernel has lost a reference: it returns
/// none for an entry that it finds malformed.
const PAUSE: Duration = Duration::from_micros(200);
const LOST_AFTER: Duration = Duration::from_secs(10);

/// A message with its `fuse_out_header`. A notification has a `code`, and a reply the number of its `request`.
#[derive(IntoBytes, Immutable)]
#[repr(C, packed)]
struct Message<T> {
    bytes: u32,
    code: u32,
    request: u64,
    body: T,
}

/// `fuse_entry_out`, with its `fuse_attr`. The times are those of access, of change and of status.
#[derive(Default, IntoBytes, Immutable)]
#[repr(C)]
struct EntryOut {
    node: u64,
    generation: u64,
    name_lasts_s: u64,
    attr_lasts_s: u64,
    lasts_ns: [u32; 2],
    ino: u64,
    size: u64,
    blocks: u64,
    times_s: [i64; 3],
    times_ns: [u32; 3],
    mode: u32,
    nlink: u32,
    uid: u32,
    gid: u32,
    rdev: u32,
    blksize: u32,
    flags: u32,
}

/// `fuse_notify_inval_inode_out`. A negative `offset` spares the content.
#[derive(Clone, Copy, IntoBytes, Immutable)]
#[repr(C)]
struct InvalidateOut {
    inode: u64,
    offset: i64,
    bytes: i64,
}

pub(crate) struct Inodes {
    /// A descriptor of `/dev/fuse`.
    channel: File,
    references: Mutex<HashMap<u64, u64>>,
}

/// What the kernel is to forget of an inode.
#[derive(Clone, Copy)]
pub(crate) enum Outdated {
    Attributes,
    /// The attributes, and the pages or the listing.
    Content,
}

impl AsFd for Inodes {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.channel.as_fd()
    }
}

impl Inodes {
    pub(crate) fn new(channel: File) -> Inodes {
        Inodes {
            channel,
            references: Mutex::default(),
        }
    }

    /// Counts an entry that the kernel is about to get. Attributes that are read afterwards may last.
    pub(crate) fn refer(&self, inode: INodeNo) {
        *lock(&self.references).entry(inode.0).or_default() += 1;
    }

    /// Records that the kernel has returned so many references.
    pub(crate) fn forget(&self, inode: INodeNo, count: u64) {
        let mut references = lock(&self.references);
        if let Some(left) = references.remove(&inode.0).filter(|own| *own > count) {
            references.insert(inode.0, left - count);
        }
    }

    /// Answers the `request` with this number with the entry of a regular file or a link, whose name holds for
    /// the time `lasts`. fuser would take the inode number in `attr` for the file's id.
    pub(crate) fn answer(
        &self,
        (request, reply): (u64, ReplyEntry),
        (stat, attr): (&Stat, &FileAttr),
        lasts: Duration,
    ) {
        let format = match attr.kind {
            FileType::Symlink => libc::S_IFLNK,
            _ => libc::S_IFREG,
        };
        let times = [stat.atime, stat.mtime, stat.ctime];
        let entry = EntryOut {
            node: stat.node.0,
            name_lasts_s: lasts.as_secs(),
            attr_lasts_s: FOREVER.as_secs(),
            ino: attr.ino.0,
            size: attr.size,
            blocks: attr.blocks,
            times_s: times.map(|time| time.seconds),
            times_ns: times.map(|time| time.nanos),
            mode: format | u32::from(attr.perm),
            nlink: attr.nlink,
            uid: attr.uid,
            gid: attr.gid,
            rdev: attr.rdev,
            blksize: attr.blksize,
            ..EntryOut::default()
        };
        // It fails if the connection has ended.
        let _ = self.send(0, request, entry);
        // fuser now sends an error. The kernel knows that request no more, and ignores it.
        drop(reply);
    }

    /// Has the kernel forget what is `outdated` of an inode. It waits for calls that are under way.
    pub(crate) fn invalidate(&self, inode: INodeNo, outdated: Outdated) {
        let offset = match outdated {
            Outdated::Attributes => -1,
            Outdated::Content => 0,
        };
        let (message, began) = (
            InvalidateOut {
                inode: inode.0,
                offset,
                bytes: 0,
            },
            Instant::now(),
        );
        let is_missed = || {
            let sent = self.send(INVALIDATE_INODE, 0, message);
            sent.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        while is_missed() && lock(&self.references).contains_key(&inode.0) {
            if began.elapsed() > LOST_AFTER {
                return self.forget(inode, u64::MAX);
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn send<T: IntoBytes + Immutable>(&self, code: u32, request: u64, body: T) -> io::Result<()> {
        let bytes = size_of::<Message<T>>() as u32;
        (&self.channel).write_all(
            Message {
                bytes,
                code,
                request,
                body,
            }
            .as_bytes(),
        )
    }
}
