//! The files that the deputy has begun to write, in memory that it shares with its guard and with each mosexec. If the
//! deputy is killed, a survivor dates them back.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use replica::{NodeId, Time};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags};
use serde::{Deserialize, Serialize};

use crate::shared::{by_proc, clock, encoding};

/// Bytes of outdated records from which the dirty list is written anew.
const OUTDATED_BYTES_MAX: u64 = 1 << 20;

/// The last record about a file counts.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// With its path. During a rename it has two, and the first that exists counts.
    Writing(Vec<OsString>),
    DatedBack(OsString),
    Finished,
}

/// The deputy's end.
pub(crate) struct DirtyList {
    pub(crate) file: File,
    bytes: u64,
    /// Its length when it was written anew last.
    compacted_bytes: u64,
}

impl DirtyList {
    pub(crate) fn new() -> io::Result<DirtyList> {
        let file = sys::memfd::create(c"homenode-dirty-list")?;
        Ok(DirtyList {
            file,
            bytes: 0,
            compacted_bytes: 0,
        })
    }

    pub(crate) fn append(&mut self, id: NodeId, record: &Record) {
        let mut bytes = Vec::new();
        encoding::encode(&Some((id, record)), &mut bytes);
        // It fails only without memory, and matters only if this process is killed, too.
        if self.file.write_all_at(&bytes, self.bytes).is_ok() {
            self.bytes += bytes.len() as u64;
        }
    }

    /// Drops all but the `present` records, if that is worth it.
    pub(crate) fn compact(&mut self, present: &BTreeMap<NodeId, Record>) {
        if self.bytes < self.compacted_bytes + OUTDATED_BYTES_MAX {
            return;
        }
        let mut bytes = Vec::new();
        present
            .iter()
            .for_each(|record| encoding::encode(&Some(record), &mut bytes));
        let length = bytes.len() as u64;
        // It ends the records until the file is cut.
        encoding::encode(&None::<()>, &mut bytes);
        if self
            .file
            .write_all_at(&bytes, 0)
            .and_then(|()| self.file.set_len(length))
            .is_ok()
        {
            (self.bytes, self.compacted_bytes) = (length, length);
        }
    }
}

/// Makes a file look older than its sources.
pub(crate) fn date_back(file: &OwnedFd) {
    let times = clock::timestamps(None, Some(Time::DATED_BACK));
    // EPERM: it is another user's.
    let _ = rustix::fs::utimensat(CWD, by_proc(file), &times, AtFlags::empty());
}

/// Dates back what the deputy of this `dirty_list` was writing below `root` at its end. Returns all incomplete files.
pub(crate) fn repair(dirty_list: &File, root: &Path) -> Vec<PathBuf> {
    let bytes = std::fs::read(by_proc(dirty_list)).unwrap_or_default();
    let mut rest = &bytes[..];
    let records =
        std::iter::from_fn(|| encoding::decode::<Option<(NodeId, Record)>>(&mut rest).ok()?);
    let mut last = BTreeMap::new();
    last.extend(records);
    let open = |path: OsString| {
        let (flags, resolve) = (OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::NO_SYMLINKS);
        let path = root.join(Path::new(&path).strip_prefix("/").ok()?);
        let file = rustix::fs::openat2(CWD, &path, flags, Mode::empty(), resolve).ok()?;
        Some((path, file))
    };
    let incomplete = |record| match record {
        Record::Writing(paths) => paths
            .into_iter()
            .find_map(open)
            .inspect(|(_, file)| date_back(file)),
        Record::DatedBack(path) => open(path),
        Record::Finished => None,
    };
    last.into_values()
        .filter_map(incomplete)
        .map(|(path, _)| path)
        .collect()
}
