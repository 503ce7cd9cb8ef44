//! The replica's attributes in the kernel's form.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{Errno, FileAttr, FileType, INodeNo, ReplyAttr, TimeOrNow};
use replica::{Kind, Stat, Time};
use sys::confinement::NOBODY;
use sys::process::Ids;

use super::FOREVER;

/// Programs write in pieces of this size, and each write is a request.
const BLOCK_BYTES: u32 = 64 << 10;

pub(super) fn system_time(time: Time) -> SystemTime {
    let seconds = Duration::from_secs(time.seconds.unsigned_abs());
    let whole = if time.seconds < 0 {
        UNIX_EPOCH.checked_sub(seconds)
    } else {
        UNIX_EPOCH.checked_add(seconds)
    };
    whole
        .and_then(|whole| whole.checked_add(Duration::from_nanos(time.nanos.into())))
        .unwrap_or(UNIX_EPOCH)
}

pub(super) fn time(time: TimeOrNow, now: Time) -> Time {
    let TimeOrNow::SpecificTime(time) = time else {
        return now;
    };
    let nanos = time.duration_since(UNIX_EPOCH).map_or_else(
        |before| -(before.duration().as_nanos() as i128),
        |after| after.as_nanos() as i128,
    );
    Time {
        seconds: nanos.div_euclid(1_000_000_000) as i64,
        nanos: nanos.rem_euclid(1_000_000_000) as u32,
    }
}

pub(super) fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Fifo => FileType::NamedPipe,
        Kind::Socket => FileType::Socket,
        Kind::CharDevice => FileType::CharDevice,
        Kind::BlockDevice => FileType::BlockDevice,
    }
}

pub(super) fn attributes(stat: &Stat, ids: Ids) -> FileAttr {
    // An id that the container lacks is shown as nobody's.
    let other = |own| if own == NOBODY { NOBODY - 1 } else { NOBODY };
    FileAttr {
        ino: INodeNo(stat.ino),
        size: stat.size,
        blocks: stat.blocks,
        atime: system_time(stat.atime),
        mtime: system_time(stat.mtime),
        ctime: system_time(stat.ctime),
        crtime: UNIX_EPOCH,
        kind: file_type(stat.kind),
        perm: stat.mode,
        nlink: stat.nlink,
        uid: if stat.has_own_user {
            ids.uid
        } else {
            other(ids.uid)
        },
        gid: if stat.has_own_group {
            ids.gid
        } else {
            other(ids.gid)
        },
        rdev: 0,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}

/// Returns the attributes for an entry, and for how long they hold. fuser takes their inode number for the file's id.
/// So where the two differ, the kernel has to ask again before it shows them.
pub(super) fn of_entry(stat: &Stat, ids: Ids) -> (FileAttr, Duration) {
    let attr = FileAttr {
        ino: INodeNo(stat.node.0),
        ..attributes(stat, ids)
    };
    (
        attr,
        if stat.ino == stat.node.0 && !stat.is_provisional {
            FOREVER
        } else {
            Duration::ZERO
        },
    )
}

pub(super) fn answer_attr(reply: ReplyAttr, stat: Result<Stat, i32>, ids: Ids, lasts: Duration) {
    match stat {
        Ok(stat) => reply.attr(&lasts, &attributes(&stat, ids)),
        Err(errno) => reply.error(Errno::from_i32(errno)),
    }
}
