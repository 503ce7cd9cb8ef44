//! The named pipes of the jobservers of `--jobs`. One that has no reader belongs to no job any more.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::libc;
use nix::sys::stat::Mode;
use tempfile::{Builder, TempPath};

/// Where they are, unless the job is confined. A job's own `TMPDIR` may be emptied, or have spaces, which `MAKEFLAGS` cannot hold.
pub const DIRECTORY: &str = "/tmp";
/// Only digits follow it: makefiles search `MAKEFLAGS` for letters, such as the `n` of a dry run.
const PREFIX: &str = ".HOMENODE-";
/// That of the pipes in checkpoints of earlier releases.
const FORMER_PREFIX: &str = ".homenode-tokens-";
/// Ends the name of one that is not open yet.
const UNOPENED: &str = ".new";

fn open(path: &Path, reads: bool) -> io::Result<File> {
    File::options()
        .read(reads)
        .write(true)
        .custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW)
        .open(path)
}

/// Makes one in `directory`. Returns it, open for reading and writing without blocking.
///
/// # Errors
/// The directory cannot hold it.
pub fn make(directory: &Path) -> io::Result<(File, TempPath)> {
    let make = |path: &Path| Ok(nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?);
    let unopened = Builder::new()
        .prefix(PREFIX)
        .suffix(UNOPENED)
        .make_in(directory, make)?;
    let pipe = open(unopened.path(), true)?;
    let named = Builder::new()
        .prefix(&format!(
            "{PREFIX}{}",
            RandomState::new().hash_one(unopened.path())
        ))
        .rand_bytes(0)
        .make_in(directory, |path| fs::hard_link(unopened.path(), path))?;
    Ok((pipe, named.into_temp_path()))
}

/// Removes those of this user that a killed home proxy or a restarted job has left.
pub fn remove_unused() {
    for entry in fs::read_dir(DIRECTORY).into_iter().flatten().flatten() {
        let is_own = |meta: fs::Metadata| {
            meta.file_type().is_fifo() && meta.uid() == sys::process::ids().uid
        };
        if entry.file_name().to_str().is_some_and(|name| {
            (name.starts_with(PREFIX) || name.starts_with(FORMER_PREFIX))
                && !name.ends_with(UNOPENED)
        }) && entry.metadata().is_ok_and(is_own)
            && open(&entry.path(), false)
                .is_err_and(|error| error.raw_os_error() == Some(libc::ENXIO))
        {
            // Another job may have removed it.
            let _ = fs::remove_file(entry.path());
        }
    }
}
