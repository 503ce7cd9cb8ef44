//! Home's copies of the output of collected jobs, for a later `--attach`. Each is a file with the job's name: its
//! status in four bytes, little endian, and then its [output].

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::NamedTempFile;

use crate::shared::output;

const KEPT_FOR: Duration = Duration::from_hours(7 * 24);
const BYTES_MAX: u64 = 256 << 20;

/// Returns their directory, without those that are too old.
fn directory() -> Option<PathBuf> {
    let directory = node::cache::private_directory(node::cache::of_user()?.join("collected"))?;
    for entry in fs::read_dir(&directory).ok()?.flatten() {
        let age = entry
            .metadata()
            .and_then(|meta| meta.modified())
            .ok()?
            .elapsed();
        // Another mosexec may have removed it.
        let _ = age
            .is_ok_and(|age| age > KEPT_FOR)
            .then(|| fs::remove_file(entry.path()));
    }
    Some(directory)
}

/// Output that is being copied. Without a file it has been too long, or there is no room.
pub(super) struct Draft(Option<NamedTempFile>, u64);

impl Draft {
    pub(super) fn new() -> Draft {
        Draft(
            directory().and_then(|it| NamedTempFile::new_in(it).ok()),
            size_of::<i32>() as u64,
        )
    }

    pub(super) fn add(&mut self, descriptor: u8, bytes: &[u8]) {
        let (record, at) = (output::record(descriptor, bytes), self.1);
        self.1 += record.len() as u64;
        self.0.take_if(|file| {
            self.1 > BYTES_MAX || file.as_file().write_all_at(&record, at).is_err()
        });
    }

    /// Keeps the output of the job with this `name`, in place of that of an earlier job.
    pub(super) fn keep(&mut self, name: &str, status: i32) -> Option<()> {
        let path = directory()?.join(name);
        let Some(mut file) = self.0.take() else {
            return fs::remove_file(path).ok();
        };
        file.write_all(&status.to_le_bytes()).ok()?;
        file.persist(path).ok().map(drop)
    }
}

/// Opens the output of the collected job with this `name`. Returns its status, too.
pub(super) fn open(name: &str) -> Option<(File, i32)> {
    let (mut file, mut status) = (File::open(directory()?.join(name)).ok()?, [0; _]);
    io::Result::ok(file.read_exact(&mut status)).map(|()| (file, i32::from_le_bytes(status)))
}
