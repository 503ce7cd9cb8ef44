//! Files that guests open without asking. Home keeps them open, because the deputy has to get the very same file later.
//!
//! An open file keeps its disk space and its mount busy. So a file is closed as soon as its generation has ended and
//! all hosts have released it, and files are kept only on mounts that the job keeps busy anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use image::capture::status_field;
use image::process_state::mapped_files::{self, FileIdentity};
use protocol::SILENCE_MAX;

/// Time for which the name of a closed file is remembered, for a host that is late.
pub(super) const AFTERLIFE: Duration = SILENCE_MAX.saturating_mul(2);

/// A file that guests may have opened.
#[derive(Clone)]
pub(super) struct Kept {
    file: Option<Arc<File>>,
    path: PathBuf,
    inode: (u64, u64),
    mapped: Option<FileIdentity>,
    generation: u64,
    closed: Option<Instant>,
}

impl Kept {
    /// Returns the file, and its identity if guests may map it.
    pub(super) fn open(self) -> Option<(Arc<File>, Option<FileIdentity>)> {
        let by_name = || {
            let file = mapped_files::open(&self.path).ok()?;
            (inode(&file)? == self.inode).then(|| Arc::new(file))
        };
        Some((self.file.clone().or_else(by_name)?, self.mapped))
    }
}

/// All of them, by number.
#[derive(Default)]
pub(super) struct KeptFiles {
    files: BTreeMap<u64, Kept>,
    last: u64,
    /// Mounts of the job's working directories, and of the system.
    mounts: BTreeSet<u64>,
}

impl KeptFiles {
    pub(super) fn allow_mount(&mut self, mount: u64) {
        self.mounts.insert(mount);
    }

    pub(super) fn allows_mount(&self, mount: u64) -> bool {
        self.mounts.contains(&mount)
    }

    /// Keeps the file at `path` for this `generation`. Returns its number.
    pub(super) fn add(
        &mut self,
        (file, path): (Arc<File>, PathBuf),
        mapped: Option<FileIdentity>,
        generation: u64,
    ) -> Option<u64> {
        let kept = Kept {
            inode: inode(&file)?,
            file: Some(file),
            path,
            mapped,
            generation,
            closed: None,
        };
        self.last += 1;
        self.files.insert(self.last, kept);
        Some(self.last)
    }

    pub(super) fn get(&self, number: u64) -> Option<Kept> {
        self.files.get(&number).cloned()
    }

    /// Whether a file from before `generation` is open.
    pub(super) fn has_open_before(&self, generation: u64) -> bool {
        self.files
            .values()
            .any(|kept| kept.generation < generation && kept.file.is_some())
    }

    /// Closes the files from before `generation`, and forgets those that were closed long ago.
    pub(super) fn close_before(&mut self, generation: u64) {
        self.files.retain(|_, kept| {
            if kept.generation < generation && kept.file.take().is_some() {
                kept.closed = Some(Instant::now());
            }
            kept.closed.is_none_or(|at| at.elapsed() < AFTERLIFE)
        });
    }
}

fn inode(file: &File) -> Option<(u64, u64)> {
    file.metadata().ok().map(|meta| (meta.dev(), meta.ino()))
}

/// Returns the id of the mount that `path` leads to.
pub(super) fn mount_of(path: &Path) -> Option<u64> {
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_PATH)
        .open(path)
        .ok()?;
    let shown = sys::proc_text::read(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    status_field(&shown, "mnt_id:")?.parse().ok()
}
