//! The [bundles](super::bundle) in the cache of a host. Its user, or the site's housekeeping, may empty that at any time.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Seek};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time after which a bundle that no job has used is removed.
const BUNDLE_AGE_MAX: Duration = Duration::from_secs(14 * 24 * 3600);

/// The bundle of this daemon, with its files open.
pub(crate) struct KeptPrograms {
    directory: PathBuf,
    files: Vec<(OsString, File)>,
}

impl KeptPrograms {
    pub(super) fn open(directory: &Path) -> io::Result<KeptPrograms> {
        let entries = fs::read_dir(directory)?
            .flatten()
            .filter(|entry| entry.path().is_file());
        let files =
            entries.filter_map(|entry| Some((entry.file_name(), File::open(entry.path()).ok()?)));
        Ok(KeptPrograms {
            directory: directory.to_owned(),
            files: files.collect(),
        })
    }

    /// Writes the files again that have been removed, and enters their directory. Only one thread may do so at a time.
    pub(crate) fn restore(&self) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        std::env::set_current_dir(&self.directory)?;
        let new = format!("new.{}", std::process::id());
        for (name, kept) in self
            .files
            .iter()
            .filter(|(name, _)| !Path::new(name).exists())
        {
            let (mut kept, mut copy) = (
                kept,
                File::options()
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .mode(0o700)
                    .open(&new)?,
            );
            let written = kept.rewind().and_then(|()| io::copy(&mut kept, &mut copy));
            written
                .and_then(|_| fs::rename(&new, name))
                .inspect_err(|_| _ = fs::remove_file(&new))?;
        }
        Ok(())
    }
}

/// Marks this `bundle` as used, and removes others that have not been for long. A failure costs only room.
pub(super) fn remove_unused_beside(bundle: &Path) {
    let _ = File::open(bundle)
        .and_then(|directory| directory.set_modified(std::time::SystemTime::now()));
    let is_bundle = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        name.len() == 32 && name.as_encoded_bytes().iter().all(u8::is_ascii_hexdigit)
    };
    let is_old = |entry: &fs::DirEntry| {
        let age = entry
            .metadata()
            .ok()
            .and_then(|meta| meta.modified().ok()?.elapsed().ok());
        age.is_some_and(|age| age > BUNDLE_AGE_MAX)
    };
    for entry in fs::read_dir(bundle.join(".."))
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| is_bundle(entry) && is_old(entry))
    {
        let _ = fs::remove_dir_all(entry.path());
    }
}
