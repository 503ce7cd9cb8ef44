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

/// The time for which the kernel keeps what only an invalidation outdates.
pub(crate) const FOREVER: Duration = Duration::from_secs(1 << 30);

/// `FUSE_NOTIFY_INVAL_INODE` of `linux/fuse.h`.
const INVALIDATE_INODE: u32 = 2;
const HEADER_BYTES: usize = 16;
/// The pause before an invalidation is repeated, and the time after which the kernel has lost a reference: it returns
/// none for an entry that it finds malformed.
const PAUSE: Duration = Duration::from_micros(200);
const LOST_AFTER: Duration = Duration::from_secs(10);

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
        let [atime, mtime, ctime] = times.map(|time| time.seconds.cast_unsigned());
        let [atime_ns, mtime_ns, ctime_ns] = times.map(|time| time.nanos);
        // `fuse_entry_out`, with the generation and the nanoseconds of its two times at 0, and then `fuse_attr`.
        let entry = [stat.node.0, 0, lasts.as_secs(), FOREVER.as_secs(), 0];
        let wide = [attr.ino.0, attr.size, attr.blocks, atime, mtime, ctime];
        let mode = format | u32::from(attr.perm);
        let narrow = [atime_ns, mtime_ns, ctime_ns, mode, attr.nlink];
        let last = [attr.uid, attr.gid, attr.rdev, attr.blksize, 0];
        let wide = entry.into_iter().chain(wide).flat_map(u64::to_ne_bytes);
        let narrow = narrow.into_iter().chain(last).flat_map(u32::to_ne_bytes);
        // It fails if the connection has ended.
        let _ = self.send(0, request, wide.chain(narrow));
        // fuser now sends an error. The kernel knows that request no more, and ignores it.
        drop(reply);
    }

    /// Has the kernel forget what is `outdated` of an inode. It waits for calls that are under way.
    pub(crate) fn invalidate(&self, inode: INodeNo, outdated: Outdated) {
        let offset = match outdated {
            Outdated::Attributes => -1_i64,
            Outdated::Content => 0,
        };
        let (message, began) = ([inode.0, offset.cast_unsigned(), 0], Instant::now());
        let is_missed = || {
            let bytes = message.into_iter().flat_map(u64::to_ne_bytes);
            let sent = self.send(INVALIDATE_INODE, 0, bytes);
            sent.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        while is_missed() && lock(&self.references).contains_key(&inode.0) {
            if began.elapsed() > LOST_AFTER {
                return self.forget(inode, u64::MAX);
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Sends a `fuse_out_header` and a `body`. A notification has a `code`, and a reply the number of its `request`.
    fn send(&self, code: u32, request: u64, body: impl Iterator<Item = u8>) -> io::Result<()> {
        let mut message = Vec::from_iter([0; HEADER_BYTES].into_iter().chain(body));
        let bytes = message.len() as u32;
        message[..4].copy_from_slice(&bytes.to_ne_bytes());
        message[4..8].copy_from_slice(&code.to_ne_bytes());
        message[8..HEADER_BYTES].copy_from_slice(&request.to_ne_bytes());
        (&self.channel).write_all(&message)
    }
}
