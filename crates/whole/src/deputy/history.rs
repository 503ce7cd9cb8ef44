//! The directories that a command has used the last time. A new container gets their listings without asking.

use std::ffi::OsStr;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use crate::job::Spec;

/// Most commands that are remembered, and most bytes for each.
const FILES_MAX: usize = 256;
const BYTES_MAX: u64 = 4 << 20;

/// The record of one program in one directory.
pub(super) struct History(PathBuf);

impl History {
    /// `None`: the user has no cache.
    pub(super) fn of(spec: &Spec) -> Option<History> {
        let directory = node::cache::private_directory(node::cache::of_user()?.join("whole"))?;
        let name =
            blake3::hash(&[spec.directory.as_bytes(), spec.command.first()?.as_bytes()].join(&0));
        Some(History(directory.join(name.to_hex().as_str())))
    }

    pub(super) fn read(&self) -> Vec<PathBuf> {
        let mut bytes = Vec::new();
        // What cannot be read is asked for.
        let _ =
            fs::File::open(&self.0).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes));
        bytes
            .split(|byte| *byte == 0)
            .filter(|path| path.starts_with(b"/"))
            .map(|path| OsStr::from_bytes(path).into())
            .collect()
    }

    pub(super) fn write(&self, directories: &[PathBuf]) -> Option<()> {
        let bytes =
            Vec::from_iter(directories.iter().map(|path| path.as_os_str().as_bytes())).join(&0);
        // A part is as good as a shorter list.
        fs::File::create(&self.0)
            .and_then(|mut file| file.write_all(&bytes[..bytes.len().min(BYTES_MAX as usize)]))
            .ok()?;
        let files = fs::read_dir(self.0.parent()?).ok()?.flatten();
        let mut files = Vec::from_iter(
            files.filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file.path()))),
        );
        files.sort_unstable();
        files
            .iter()
            .rev()
            .skip(FILES_MAX)
            .try_for_each(|(_, path)| fs::remove_file(path).ok())
    }
}
