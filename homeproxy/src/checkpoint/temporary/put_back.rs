//! Puts the temporary files of a checkpoint back.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink,
};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use image::checkpoint::schema::{Temporary, TemporaryKind};
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;

use crate::checkpoint::descriptors::regular_files;
use crate::checkpoint::{as_path, shown};

/// Entries that were missing and have been made. They are removed when this is dropped, as after a refusal.
#[derive(Default)]
pub(in crate::checkpoint) struct Made(Vec<PathBuf>);

impl Made {
    /// Makes the missing ones of `all`, and checks the others. `checkpoint` is the content of that file.
    ///
    /// # Errors
    /// What is wrong, by name.
    pub(in crate::checkpoint) fn of(all: &[Temporary], checkpoint: &[u8]) -> anyhow::Result<Made> {
        let mut made = Made::default();
        for entry in all {
            let done = match fs::symlink_metadata(as_path(&entry.path)) {
                Ok(meta) => check(entry, &meta),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    made.add(entry, checkpoint)
                }
                Err(error) => Err(error.into()),
            };
            done.with_context(|| format!("{}, a temporary file of the job", shown(&entry.path)))?;
        }
        Ok(made)
    }

    fn add(&mut self, entry: &Temporary, checkpoint: &[u8]) -> anyhow::Result<()> {
        let path = as_path(&entry.path);
        let missing = path.ancestors().skip(1).take_while(|above| !above.exists());
        for above in Vec::from_iter(missing).into_iter().rev() {
            DirBuilder::new().mode(0o700).create(above)?;
            self.0.push(above.to_owned());
        }
        let mut file = None;
        match &entry.kind {
            TemporaryKind::Directory => DirBuilder::new().mode(0o700).create(path)?,
            TemporaryKind::Link(target) => symlink(as_path(target), path)?,
            TemporaryKind::Fifo => nix::unistd::mkfifo(path, Mode::S_IRUSR)?,
            TemporaryKind::File { copy, .. } => {
                ensure!(
                    copy.is_some(),
                    "it is missing, and was too large to be saved"
                );
                file = Some(
                    File::options()
                        .write(true)
                        .create_new(true)
                        .mode(0o600)
                        .open(path)?,
                );
            }
        }
        self.0.push(path.to_owned());
        if sys::process::ids().uid == 0 {
            lchown(path, Some(entry.owner.0), Some(entry.owner.1))?;
        }
        Ok(file.map_or(Ok(()), |file| fill(entry, &file, checkpoint))?)
    }

    /// Keeps them, and gives them the permissions that they have in `all`.
    pub(in crate::checkpoint) fn keep(mut self, all: &[Temporary]) -> io::Result<()> {
        let made = std::collections::BTreeSet::from_iter(std::mem::take(&mut self.0));
        for entry in all.iter().rev() {
            let path = as_path(&entry.path);
            if made.contains(path)
                && matches!(entry.kind, TemporaryKind::Directory | TemporaryKind::Fifo)
            {
                fs::set_permissions(path, Permissions::from_mode(entry.mode & 0o7777))?;
                set_time(entry)?;
            }
        }
        Ok(())
    }
}

impl Drop for Made {
    fn drop(&mut self) {
        for path in self.0.iter().rev() {
            // Another process has used it meanwhile.
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
        }
    }
}

/// Checks that the job can continue with what has the path of `entry` now.
fn check(entry: &Temporary, meta: &Metadata) -> anyhow::Result<()> {
    let is_same_kind = match &entry.kind {
        TemporaryKind::Directory => meta.is_dir(),
        TemporaryKind::Link(_) => meta.is_symlink(),
        TemporaryKind::Fifo => meta.file_type().is_fifo(),
        TemporaryKind::File { .. } => meta.is_file(),
    };
    ensure!(is_same_kind, "it is of another kind now: remove it");
    ensure!(
        meta.uid() == entry.owner.0,
        "it belongs to another user now: remove it"
    );
    let has_copy = !matches!(entry.kind, TemporaryKind::File { copy: None, .. });
    ensure!(
        has_copy || !entry.is_reset || is_unchanged(entry, meta),
        "it has changed, and was too large to be saved"
    );
    Ok(())
}

fn is_unchanged(entry: &Temporary, meta: &Metadata) -> bool {
    matches!(entry.kind, TemporaryKind::File { bytes, .. } if bytes == meta.len())
        && (meta.mtime(), meta.mtime_nsec()) == entry.modified
}

/// Gives the files among `all` their content back that the job has changed since.
pub(in crate::checkpoint) fn reset(all: &[Temporary], checkpoint: &[u8]) -> anyhow::Result<()> {
    let reset = |entry: &Temporary| {
        let path: &Path = as_path(&entry.path);
        let meta = fs::symlink_metadata(path)?;
        if !meta.is_file() || is_unchanged(entry, &meta) {
            return Ok(());
        }
        let file = File::options()
            .write(true)
            .truncate(true)
            .custom_flags(libc::O_NOFOLLOW)
            .open(path)?;
        fill(entry, &file, checkpoint)
    };
    let mut own = all.iter().filter(|entry| entry.is_reset);
    own.try_for_each(|entry| {
        reset(entry).with_context(|| format!("put back {}", shown(&entry.path)))
    })
}

fn fill(entry: &Temporary, file: &File, checkpoint: &[u8]) -> io::Result<()> {
    if let TemporaryKind::File { bytes, copy } = &entry.kind {
        regular_files::fill(file, *bytes, copy.iter().flatten(), checkpoint)?;
    }
    file.set_permissions(Permissions::from_mode(entry.mode & 0o777))?;
    set_time(entry)
}

fn set_time(entry: &Temporary) -> io::Result<()> {
    let time = TimeSpec::new(entry.modified.0, entry.modified.1);
    let own = UtimensatFlags::NoFollowSymlink;
    let path = as_path(&entry.path);
    Ok(utimensat(AT_FDCWD, path, &time, &time, own)?)
}
