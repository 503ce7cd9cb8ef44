//! A record lock, as `struct flock` of fcntl(2) describes it.
#![expect(
    missing_docs,
    reason = "public only for the tests' hostile host and fuzzer"
)]

use std::os::fd::AsFd;

use nix::fcntl::{FcntlArg, fcntl};
use replica::Level;
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

/// The size of the structure.
pub(crate) const BYTES: usize = size_of::<libc::flock>();
const TYPES: [(Level, i32); 3] = [
    (Level::Free, libc::F_UNLCK),
    (Level::Shared, libc::F_RDLCK),
    (Level::Exclusive, libc::F_WRLCK),
];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub level: Level,
    pub start: i64,
    /// 0: up to the end of the file, wherever that is.
    pub length: i64,
    pub owner: i32,
}

/// Returns the level of an `l_type`.
pub(crate) fn level(kind: i16) -> Option<Level> {
    let found = TYPES.iter().find(|(_, other)| *other == i32::from(kind));
    found.map(|(level, _)| *level)
}

/// Returns the operation of flock(2) that sets this `level` without waiting.
pub(crate) fn flock_operation(level: Level) -> FlockOperation {
    match level {
        Level::Free => FlockOperation::NonBlockingUnlock,
        Level::Shared => FlockOperation::NonBlockingLockShared,
        Level::Exclusive => FlockOperation::NonBlockingLockExclusive,
    }
}

impl From<Record> for libc::flock {
    fn from(record: Record) -> libc::flock {
        libc::flock {
            l_type: TYPES[record.level as usize].1 as i16,
            l_whence: libc::SEEK_SET as i16,
            l_start: record.start,
            l_len: record.length,
            l_pid: record.owner,
        }
    }
}

impl Record {
    pub(crate) fn whole(level: Level) -> Record {
        Record {
            level,
            ..Record::default()
        }
    }

    /// Reads the structure. A range that does not count from the file's start becomes the whole file. `None`: it has no valid type.
    pub(crate) fn parse(bytes: [u8; BYTES]) -> Option<Record> {
        let ([kind, whence, ..], [_, start, length, _]) =
            (bytes.as_chunks::<2>().0, bytes.as_chunks::<8>().0)
        else {
            return None;
        };
        let whole = Record::whole(level(i16::from_ne_bytes(*kind))?);
        Some(match i16::from_ne_bytes(*whence).into() {
            libc::SEEK_SET => Record {
                start: i64::from_ne_bytes(*start),
                length: i64::from_ne_bytes(*length),
                ..whole
            },
            _ => whole,
        })
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let kind = libc::flock::from(self).l_type;
        [kind.into(), self.start, self.length, self.owner.into()]
            .map(i64::to_ne_bytes)
            .concat()
    }

    /// Returns a lock that keeps an open `file` from getting this one.
    pub(crate) fn obstacle(self, file: impl AsFd) -> nix::Result<Option<Record>> {
        let mut found = libc::flock::from(Record { owner: 0, ..self });
        fcntl(file, FcntlArg::F_OFD_GETLK(&mut found))?;
        let level = level(found.l_type).filter(|level| *level > Level::Free);
        Ok(level.map(|level| Record {
            level,
            start: found.l_start,
            length: found.l_len,
            owner: found.l_pid,
        }))
    }
}
