//! What a restart takes out of files. The job writes its own part again, but nothing tells that from what others have
//! written. So a restart takes out nothing that it need not, and first copies the rest into a directory beside the
//! checkpoint.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The sticky bit, which has no other meaning for a regular file. Unlike an extended attribute it works on NFS.
const UNUSED: u32 = 0o1000;

/// Marks a `checkpoint` whose processes are killed before they have run again. Without the mark a restart sets more
/// aside.
pub(super) fn mark_unused(checkpoint: &File) {
    let _ = checkpoint.set_permissions(Permissions::from_mode(0o600 | UNUSED));
}

/// The data that one restart sets aside.
pub(super) struct SetAside {
    /// Path of the checkpoint.
    checkpoint: PathBuf,
    /// Whether the job may have written to its files since.
    pub(super) has_run: bool,
    /// Made for the first file.
    directory: Option<PathBuf>,
    files: Vec<PathBuf>,
}

impl SetAside {
    /// Begins a restart from the checkpoint `file` at `path`, and takes its mark: from now on the job has run.
    pub(super) fn begin(path: &Path, file: &File) -> SetAside {
        let unmark = |mode: u32| {
            let unmarked = file.set_permissions(Permissions::from_mode(mode & !UNUSED));
            unmarked.and_then(|()| file.sync_all()).is_ok()
        };
        let mode = file.metadata().map_or(0, |meta| meta.mode());
        SetAside {
            checkpoint: path.to_owned(),
            has_run: !(mode & UNUSED != 0 && unmark(mode)),
            directory: None,
            files: Vec::new(),
        }
    }

    /// Cuts `file`, which is at `path`, to so many `bytes`, when the rest is safe.
    pub(super) fn cut(&mut self, file: &File, path: &Path, bytes: u64) -> io::Result<()> {
        if file.metadata()?.len() > bytes {
            self.copy(path, bytes).map_err(|error| {
                let why =
                    format!("keep a copy of what was written to it after the checkpoint: {error}");
                io::Error::other(why)
            })?;
        }
        file.set_len(bytes)
    }

    fn copy(&mut self, path: &Path, from: u64) -> io::Result<()> {
        let directory = match &self.directory {
            Some(directory) => directory,
            None => self.directory.insert(make_directory(&self.checkpoint)?),
        };
        let mut name = OsString::from(format!("{}-", self.files.len() + 1));
        name.extend(path.file_name());
        let (mut source, mut copy) = (File::open(path)?, File::create_new(directory.join(name))?);
        source.seek(SeekFrom::Start(from))?;
        io::copy(&mut source, &mut copy)?;
        copy.sync_all()?;
        File::open(directory)?.sync_all()?;
        // Others may have appended during the flush.
        io::copy(&mut source, &mut copy)?;
        self.files.push(path.to_owned());
        Ok(())
    }

    /// Returns what the user has to know, if anything is set aside.
    pub(super) fn message(&self) -> Option<String> {
        let (directory, first) = (
            self.directory.as_ref()?.display(),
            self.files.first()?.display(),
        );
        let files = match self.files.len() - 1 {
            0 => first.to_string(),
            1 => format!("{first} and another file"),
            more => format!("{first} and {more} other files"),
        };
        Some(format!(
            "what was written to {files} after the checkpoint is set aside in {directory}; the job writes its own part again"
        ))
    }
}

/// Makes a private directory beside the `checkpoint`, or else among the temporary files.
fn make_directory(checkpoint: &Path) -> io::Result<PathBuf> {
    let checkpoint = fs::canonicalize(checkpoint)?;
    let mut prefix = checkpoint.file_name().unwrap_or_default().to_owned();
    prefix.push(".aside-");
    let mut builder = tempfile::Builder::new();
    let builder = builder
        .prefix(&prefix)
        .permissions(Permissions::from_mode(0o700));
    let beside = builder.tempdir_in(checkpoint.parent().unwrap_or(&checkpoint));
    Ok(beside.or_else(|_| builder.tempdir())?.keep())
}
