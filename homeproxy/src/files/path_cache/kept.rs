//! Files that guests open without asking. Home keeps them open, because the deputy has to get the very same file later.
//!
//! An open file keeps its disk space and its mount busy. So a file is closed as soon as its generation has ended and
//! all hosts have released it, and files are kept only on mounts that the job keeps busy anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use image::capture::status_field;
use image::process_state::mapped_files::FileIdentity;

/// A file that guests may have opened.
struct Kept {
    file: Arc<File>,
    /// Its identity, if guests may map it.
    mapped: Option<FileIdentity>,
    generation: u64,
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

    /// Keeps `file` for this `generation`. Returns its number.
    pub(super) fn add(
        &mut self,
        file: Arc<File>,
        mapped: Option<FileIdentity>,
        generation: u64,
    ) -> u64 {
        self.last += 1;
        self.files.insert(
            self.last,
            Kept {
                file,
                mapped,
                generation,
            },
        );
        self.last
    }

    /// Returns a file, and its identity if guests may map it.
    pub(super) fn get(&self, number: u64) -> Option<(Arc<File>, Option<FileIdentity>)> {
        let kept = self.files.get(&number)?;
        Some((Arc::clone(&kept.file), kept.mapped.clone()))
    }

    /// Whether a file from before `generation` is open.
    pub(super) fn has_open_before(&self, generation: u64) -> bool {
        self.files.values().any(|kept| kept.generation < generation)
    }

    /// Closes the files from before `generation`.
    pub(super) fn close_before(&mut self, generation: u64) {
        self.files.retain(|_, kept| kept.generation >= generation);
    }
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
