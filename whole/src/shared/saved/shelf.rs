//! Where a host keeps the saved changes of one home, until a job fetches or discards them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use protocol::messages::supervisor_setup::RuntimeSetup;
use tempfile::NamedTempFile;

use crate::shared::life::Changes;

/// How long the draft of a runtime that has been killed is kept.
const DRAFT_KEPT_FOR: Duration = Duration::from_mins(1);
const DRAFT: &str = "draft";
const UNSENT: &str = "unsent";
const CLEANUP: &str = "cleanup";

pub(crate) struct Shelf {
    /// One outside of all caches, and then one in the cache. That takes what the first cannot, and has what release
    /// 0.2.0 has saved.
    directories: Vec<PathBuf>,
    /// Tells this user of this home from others. The names of their files begin with it.
    pub(crate) key: String,
    /// The id of the detached job to which it is limited. The names of that job's files end with it.
    job: Option<String>,
}

/// What a file of saved changes is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// `--fetch` makes them.
    Changes,
    /// Any job makes them: see [`Salvage::cleanup`](replica::salvage::Salvage::cleanup).
    Cleanup,
}

/// A file that is being written. It is removed unless it is [added](Shelf::add).
pub(crate) struct Draft(NamedTempFile);

/// A file of saved changes. It is locked, so that no other job takes it.
pub(crate) struct Saved {
    pub(crate) file: File,
    path: PathBuf,
    /// The end of its name, which marks the drafts of its fetches: the id of a detached job, or else a time.
    pub(crate) owner: String,
    /// Whether it is that of a detached job which is not collected, and has another container.
    pub(crate) is_awaited: bool,
}

impl Draft {
    pub(crate) fn file(&self) -> &File {
        self.0.as_file()
    }
}

impl Saved {
    pub(crate) fn remove(self) {
        // Otherwise the next fetch finds that home has these changes.
        let _ = fs::remove_file(self.path);
    }
}

impl Shelf {
    /// Returns the shelf of the home with this `identity`. A home cannot choose another's: the rest of the key comes from daemons.
    pub(crate) fn new(setup: &RuntimeSetup, identity: [u8; 32]) -> Shelf {
        let home = setup.hosting.as_ref().map(|hosting| &hosting.home);
        let all = format!("{:?}", (identity, home, setup.user, setup.uid));
        Shelf {
            directories: Shelf::directories(setup),
            key: blake3::hash(all.as_bytes()).to_hex()[..32].to_owned(),
            job: setup.detached.as_ref().map(|job| format!("-{}", job.id)),
        }
    }

    /// Returns the directories in which a runtime with this `setup` can keep what must last, the best first.
    pub(crate) fn directories(setup: &RuntimeSetup) -> Vec<PathBuf> {
        let lasting = setup
            .storage
            .unsent
            .clone()
            .or_else(|| Some(node::api::paths::state_of_user()?.join(UNSENT)));
        let cache = setup
            .storage
            .directory
            .clone()
            .or_else(node::cache::of_user);
        let cache = cache.map(|cache| cache.join(UNSENT));
        lasting.into_iter().chain(cache).collect()
    }

    /// Returns the name of the directory that has the output of the detached job with this `id`, until that is
    /// collected. It is in one of the [directories](Self::directories).
    pub(crate) fn directory_name(id: &str) -> String {
        format!("job-{id}")
    }

    fn describe(&self, file: File, path: PathBuf) -> Saved {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        let owner = stem.rsplit('-').next().unwrap_or_default().to_owned();
        let has_job = |above: &PathBuf| above.join(Shelf::directory_name(&owner)).exists();
        Saved {
            is_awaited: self.job.is_none() && self.directories.iter().any(has_job),
            file,
            path,
            owner,
        }
    }

    /// Takes a file, unless somebody else has.
    fn open(&self, path: PathBuf) -> Option<Saved> {
        // NFS locks only files that are open for writing.
        let file = File::options().read(true).write(true).open(&path).ok()?;
        let is_taken = matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
        (!is_taken && path.exists()).then(|| self.describe(file, path))
    }

    /// Begins a file in each directory in turn.
    pub(crate) fn drafts(&self) -> impl Iterator<Item = io::Result<Draft>> {
        let directories = self
            .directories
            .iter()
            .cloned()
            .filter_map(node::cache::private_directory);
        directories.map(|directory| {
            let draft = NamedTempFile::with_prefix_in(DRAFT, directory)?;
            // Without locks a job may fetch it early, which does no harm.
            let _ = draft.as_file().lock();
            Ok(Draft(draft))
        })
    }

    /// Gives a draft its name. Call it when that is on the disk.
    pub(crate) fn add(&self, Draft(draft): Draft, purpose: Purpose) -> io::Result<Saved> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let job = self.job.as_deref().unwrap_or_default();
        let mut path =
            draft
                .path()
                .with_file_name(format!("{}-{:020}{job}", self.key, now.as_nanos()));
        if purpose == Purpose::Cleanup {
            path.set_extension(CLEANUP);
        }
        let file = draft.persist(&path)?;
        // Some file systems cannot sync a directory.
        let _ = path.parent().map(|above| File::open(above)?.sync_all());
        Ok(self.describe(file, path))
    }

    fn has(&self, path: &Path) -> bool {
        let stem = path.file_stem().unwrap_or_default().as_encoded_bytes();
        match &self.job {
            // The job's directory has that ending, too.
            Some(job) => stem.ends_with(job.as_bytes()) && !path.is_dir(),
            None => has_prefix(path, &self.key),
        }
    }

    /// Returns all in its directories, the oldest changes first.
    fn paths(&self) -> Vec<PathBuf> {
        let entries = self
            .directories
            .iter()
            .filter_map(|directory| fs::read_dir(directory).ok());
        let mut paths = Vec::from_iter(entries.flatten().flatten().map(|entry| entry.path()));
        paths.sort_by(|one, other| one.file_name().cmp(&other.file_name()));
        paths
    }

    /// Returns whether it has changes, and whether a fetch has taken any of them.
    pub(crate) fn changes(&self) -> Changes {
        let own = Vec::from_iter(self.paths().into_iter().filter(|path| self.has(path)));
        match () {
            () if own.is_empty() => Changes::AtHome,
            () if own.into_iter().all(|path| self.open(path).is_some()) => Changes::Saved,
            () => Changes::InTransit,
        }
    }

    /// Returns the files that no job or container has taken, the oldest first.
    pub(crate) fn take(&self, purpose: Purpose) -> Vec<Saved> {
        let is_abandoned = |path: &Path| {
            let age = fs::metadata(path)
                .ok()
                .and_then(|meta| meta.modified().ok()?.elapsed().ok());
            age.is_some_and(|age| age > DRAFT_KEPT_FOR)
        };
        let mut own = Vec::new();
        for path in self.paths() {
            let is_cleanup = path
                .extension()
                .is_some_and(|extension| extension == CLEANUP);
            if has_prefix(&path, DRAFT) && is_abandoned(&path) {
                self.open(path).into_iter().for_each(Saved::remove);
            } else if self.has(&path) && is_cleanup == (purpose == Purpose::Cleanup) {
                own.extend(self.open(path));
            }
        }
        own
    }
}

fn has_prefix(path: &Path, prefix: &str) -> bool {
    path.file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}
