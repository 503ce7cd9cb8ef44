//! The files that the deputy has begun to write, in memory that it shares with its guard and with each mosexec.
//!
//! A write sets the mtime, and the deputy dates the file back only afterwards. If it is killed in between, a survivor does that.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use replica::{NodeId, Time};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags};
use serde::{Deserialize, Serialize};

use crate::{by_proc, clock, wire};

/// The last record about a file counts.
#[derive(Serialize, Deserialize)]
pub(crate) enum Record {
    Writing(OsString),
    DatedBack(OsString),
    Finished,
}

/// The deputy's end.
pub(crate) struct Journal {
    pub(crate) file: File,
    bytes: u64,
}

impl Journal {
    pub(crate) fn new() -> io::Result<Journal> {
        let file = sys::memfd::create(c"homenode-journal")?;
        Ok(Journal { file, bytes: 0 })
    }

    pub(crate) fn append(&mut self, records: impl IntoIterator<Item = (NodeId, Record)>) {
        let mut bytes = Vec::new();
        records
            .into_iter()
            .for_each(|record| wire::encode(&record, &mut bytes));
        // It fails only without memory, and matters only if this process is killed, too.
        if self.file.write_all_at(&bytes, self.bytes).is_ok() {
            self.bytes += bytes.len() as u64;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Call it when no file is being written.
    pub(crate) fn clear(&mut self) {
        if self.file.set_len(0).is_ok() {
            self.bytes = 0;
        }
    }
}

/// Dates back what the deputy of this `journal` was writing at its end. Returns all incomplete files.
pub(crate) fn repair(journal: &File) -> Vec<PathBuf> {
    let bytes = std::fs::read(by_proc(journal)).unwrap_or_default();
    let mut rest = &bytes[..];
    let records = std::iter::from_fn(|| wire::decode::<(NodeId, Record)>(&mut rest).ok());
    let mut last = BTreeMap::new();
    last.extend(records);
    let incomplete = |record| {
        let (Record::Writing(path) | Record::DatedBack(path)) = &record else {
            return None;
        };
        let (flags, resolve) = (OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::NO_SYMLINKS);
        let file = rustix::fs::openat2(CWD, path, flags, Mode::empty(), resolve).ok()?;
        if let Record::Writing(_) = record {
            let times = clock::timestamps(None, Some(Time::DATED_BACK));
            // EPERM: it is another user's.
            let _ = rustix::fs::utimensat(CWD, by_proc(&file), &times, AtFlags::empty());
        }
        Some(PathBuf::from(path))
    };
    last.into_values().filter_map(incomplete).collect()
}
