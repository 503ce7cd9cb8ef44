//! The file of a checkpoint, which is replaced as a whole or not at all.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use nix::fcntl::{AT_FDCWD, AtFlags};

use super::link_to;

/// A checkpoint that is being written. Nothing is left of it when it is dropped.
pub(super) struct Draft {
    pub(super) file: File,
    /// Its name until it replaces the former checkpoint.
    name: PathBuf,
    /// Whether it has that name yet. Without one it vanishes even if the home proxy is killed.
    is_named: bool,
}

impl Draft {
    /// Creates an empty file in the directory of `path`, for its owner alone.
    pub(super) fn beside(path: &Path) -> anyhow::Result<Draft> {
        let is_other = fs::symlink_metadata(path).is_ok_and(|meta| !meta.is_file());
        ensure!(!is_other, "it is not a regular file");
        let (directory, last) = path
            .parent()
            .zip(path.file_name())
            .context("it names no file")?;
        let mut name = OsString::from(".");
        name.extend([last, format!(".{}", std::process::id()).as_ref()]);
        let name = directory.join(name);
        // Of an earlier process with our pid, which was killed.
        let _ = fs::remove_file(&name);
        let mut options = File::options();
        options.read(true).write(true).mode(0o600);
        let (file, is_named) = match options
            .clone()
            .custom_flags(libc::O_TMPFILE)
            .open(directory)
        {
            Ok(file) => (file, false),
            // NFS has no files without names.
            Err(_) => (options.create_new(true).open(&name)?, true),
        };
        Ok(Draft {
            file,
            name,
            is_named,
        })
    }

    /// Puts the file in the place of `path`, durably.
    pub(super) fn replace(mut self, path: &Path) -> anyhow::Result<()> {
        self.file.sync_all()?;
        if !self.is_named {
            let follow = AtFlags::AT_SYMLINK_FOLLOW;
            nix::unistd::linkat(AT_FDCWD, &link_to(&self.file), AT_FDCWD, &self.name, follow)?;
            self.is_named = true;
        }
        fs::rename(&self.name, path)?;
        self.is_named = false;
        match path.parent().map(File::open) {
            Some(Ok(directory)) => Ok(directory.sync_all()?),
            // The directory may be searched, but not read.
            _ => Ok(()),
        }
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if self.is_named {
            // Fails if its directory is gone.
            let _ = fs::remove_file(&self.name);
        }
    }
}
