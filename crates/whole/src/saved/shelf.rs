//! Where a host keeps the saved changes of one home: in the directory `unsent` of the cache, which evicts nothing there.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use protocol::messages::supervisor_setup::RuntimeSetup;
use tempfile::NamedTempFile;

/// How long saved changes are kept, and the draft of a runtime that has been killed.
const KEPT_FOR: Duration = Duration::from_hours(14 * 24);
const DRAFT_KEPT_FOR: Duration = Duration::from_mins(1);
const DRAFT: &str = "draft";

pub(crate) struct Shelf {
    /// `None`: the user's cache.
    cache: Option<PathBuf>,
    /// Tells this user of this home from others. The names of their files begin with it.
    pub(crate) key: String,
}

/// A file of saved changes. It is locked, so that no other job takes it.
pub(crate) struct Saved {
    pub(crate) file: File,
    path: PathBuf,
}

impl Saved {
    fn open(path: PathBuf) -> Option<Saved> {
        // NFS locks only files that are open for writing.
        let file = File::options().read(true).write(true).open(&path).ok()?;
        let is_taken = matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
        (!is_taken && path.exists()).then_some(Saved { file, path })
    }

    pub(crate) fn remove(self) {
        // Otherwise it expires.
        let _ = fs::remove_file(self.path);
    }
}

impl Shelf {
    /// Returns the shelf of the home with this `identity`. A home cannot choose another's: the rest of the key comes from daemons.
    pub(crate) fn new(setup: &RuntimeSetup, identity: [u8; 32]) -> Shelf {
        let home = setup.hosting.as_ref().map(|hosting| &hosting.home);
        let all = format!("{:?}", (identity, home, setup.user, setup.uid));
        Shelf {
            cache: setup.storage.directory.clone(),
            key: blake3::hash(all.as_bytes()).to_hex()[..32].to_owned(),
        }
    }

    fn directory(&self) -> Option<PathBuf> {
        let cache = self.cache.clone().or_else(node::cache::of_user)?;
        Some(cache.join("unsent"))
    }

    /// Adds a file with what `write` writes. It has its name only when that is on the disk.
    pub(crate) fn add(&self, write: impl FnOnce(&File) -> io::Result<()>) -> io::Result<Saved> {
        let directory = self.directory().and_then(node::cache::private_directory);
        let directory = directory.ok_or(io::Error::other("it has no directory for a cache"))?;
        let draft = NamedTempFile::with_prefix_in(DRAFT, &directory)?;
        // Without locks a job may fetch it early, which does no harm.
        let _ = draft.as_file().lock();
        write(draft.as_file())?;
        draft.as_file().sync_all()?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let path = directory.join(format!("{}-{:020}", self.key, now.as_nanos()));
        let file = draft.persist(&path)?;
        Ok(Saved { file, path })
    }

    /// Returns the files that no job or container has taken, the oldest first. Removes those of any home that have expired.
    pub(crate) fn take(&self) -> Vec<Saved> {
        let entries = self.directory().and_then(|path| fs::read_dir(path).ok());
        let mut paths = Vec::from_iter(entries.into_iter().flatten().flatten().map(|it| it.path()));
        paths.sort();
        let mut own = Vec::new();
        for path in paths {
            let limit = match has_prefix(&path, DRAFT) {
                true => DRAFT_KEPT_FOR,
                false => KEPT_FOR,
            };
            let age = fs::metadata(&path).and_then(|meta| meta.modified());
            if age.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > limit)) {
                Saved::open(path).into_iter().for_each(Saved::remove);
            } else if has_prefix(&path, &self.key) {
                own.extend(Saved::open(path));
            }
        }
        own
    }
}

fn has_prefix(path: &Path, prefix: &str) -> bool {
    path.file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}
