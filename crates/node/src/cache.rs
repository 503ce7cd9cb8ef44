//! Files that outlast jobs and can be made again: on a host the content of guests' files, at home what programs have used.
//!
//! An entry is named by 32 bytes, and gets its name when it is complete, so `kill -9` leaves none half written. The
//! beginning of a long one is kept under another name, for the next job to [resume](Store::resume). A host has one *partition* for each user of each home, and one size limit for all.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use nix::fcntl::{AT_FDCWD, AtFlags, OFlag};
use nix::unistd::linkat;
use protocol::transport::key_bytes::to_hex;
use tempfile::{NamedTempFile, TempPath};

/// Names the directory for a user's jobs at home; empty: none.
pub const VARIABLE: &str = "HOMENODE_CACHE";
/// A file that says that no entry is of a release with a wider [rule](crate::privacy). It lies beside the partitions,
/// where nothing is evicted.
const PURGED: &str = "purged-2";
/// Bytes of its file system that a cache leaves to others.
const SPARED_BYTES: u64 = 256 << 20;
/// Part of the limit that may be added before the oldest entries are evicted, and that one entry may take.
const SLACK_PART: u64 = 16;
const ENTRY_PART: u64 = 4;
/// Length from which an entry is worth resuming.
const RESUMED_BYTES_MIN: u64 = 4 << 20;
/// Time without progress after which a [`Claim`] is ignored, and the interval at which it is checked.
const CLAIM_IDLE_MAX: Duration = Duration::from_secs(5);
const CLAIM_INTERVAL: Duration = Duration::from_millis(2);

/// Makes a directory that only this user can enter. `None`: it belongs to another one, or cannot be made.
pub fn private_directory(path: PathBuf) -> Option<PathBuf> {
    // It may exist.
    let _ = DirBuilder::new().recursive(true).mode(0o700).create(&path);
    let found = fs::symlink_metadata(&path).ok()?;
    (found.is_dir() && found.uid() == nix::unistd::geteuid().as_raw() && found.mode() & 0o022 == 0)
        .then_some(path)
}

/// Returns the directory for this user's jobs at home. It is not below `$HOME`, which other machines may share.
pub fn of_user() -> Option<PathBuf> {
    let usual = || format!("/var/tmp/homenode-{}", nix::unistd::geteuid()).into();
    let path = std::env::var_os(VARIABLE).unwrap_or_else(usual);
    private_directory(std::path::absolute(path).ok()?)
}

/// One partition.
pub struct Store {
    directory: PathBuf,
    /// Limit for it and the partitions beside it.
    bytes_max: u64,
    added: AtomicU64,
    /// Bytes of the limit that its user needs for files in memory.
    left: AtomicU64,
    is_local: OnceLock<bool>,
}

/// The right to fetch an entry, so that several jobs do not do that at once: a lock on a file beside it.
pub struct Claim {
    file: File,
    path: PathBuf,
}

/// An entry that is being written.
pub struct Draft {
    /// Its content.
    pub file: File,
    name: DraftName,
}

/// A draft that keeps its name beyond its job is evicted as an entry is.
enum DraftName {
    None,
    /// On a file system without `O_TMPFILE`, such as NFS.
    Temporary(TempPath),
    /// The next job finds it there.
    Lasting(PathBuf),
}

impl Claim {
    /// Shows those who wait that the transfer goes on.
    pub fn renew(&self) {
        // After a failure they fetch the entry themselves.
        let _ = self.file.set_modified(SystemTime::now());
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // An earlier holder may have removed it.
        let _ = fs::remove_file(&self.path);
    }
}

impl Store {
    /// Waits while another job fetches an entry, which may be there afterwards. `None`: that job makes no progress, as when its home
    /// sleeps.
    pub fn claim(&self, name: &[u8; 32]) -> Option<Claim> {
        let path = self.directory.join(to_hex(name)).with_extension("claim");
        let file = open_shared(&path).ok()?;
        while let Err(TryLockError::WouldBlock) = file.try_lock() {
            let idle = file.metadata().ok()?.modified().ok()?.elapsed();
            (idle.unwrap_or_else(|ahead| ahead.duration()) < CLAIM_IDLE_MAX).then_some(())?;
            std::thread::sleep(CLAIM_INTERVAL);
        }
        Some(Claim { file, path }).inspect(Claim::renew)
    }

    /// Opens the partition in `directory`. `None`: the limit is 0, or the directory cannot be used.
    pub fn open(directory: PathBuf, bytes_max: u64) -> Option<Store> {
        let directory = private_directory(Some(directory).filter(|_| bytes_max > 0)?)?;
        Some(Store {
            directory,
            bytes_max,
            added: 0.into(),
            left: 0.into(),
            is_local: OnceLock::new(),
        })
    }

    /// Opens an entry. Its content is to be checked.
    pub fn get(&self, name: &[u8; 32]) -> Option<File> {
        let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
        File::options()
            .read(true)
            .custom_flags(flags.bits())
            .open(self.directory.join(to_hex(name)))
            .ok()
    }

    /// Removes an entry, if it can.
    pub fn remove(&self, name: &[u8; 32]) {
        let _ = fs::remove_file(self.directory.join(to_hex(name)));
    }

    /// Adds an entry, unless it exists or there is no room.
    pub fn put(&self, name: &[u8; 32], content: &[u8]) {
        if !self.directory.join(to_hex(name)).exists()
            && let Some(mut draft) = self.begin(content.len() as u64)
            && draft.file.write_all(content).is_ok()
        {
            self.finish(name, draft);
        }
    }

    /// Whether its file system can spare so many `bytes`.
    pub fn has_room(&self, bytes: u64) -> bool {
        let room = || nix::sys::statvfs::statvfs(&self.directory).ok();
        // A cache may be deleted at any time.
        let disk =
            room().or_else(|| private_directory(self.directory.clone()).and_then(|_| room()));
        disk.is_some_and(|disk| {
            disk.blocks_available().saturating_mul(disk.fragment_size()) > bytes + SPARED_BYTES
        })
    }

    /// The partition. Any file in it is evicted as an entry is. Its writer has to [count](Self::count) it.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Begins an entry of so many `bytes`, if there is room.
    pub fn begin(&self, bytes: u64) -> Option<Draft> {
        (self.has_room(bytes) && bytes <= self.bytes_max / ENTRY_PART).then_some(())?;
        let named = || {
            let (file, name) =
                NamedTempFile::with_suffix_in(".draft", &self.directory)?.into_parts();
            Ok(Draft {
                file,
                name: DraftName::Temporary(name),
            })
        };
        let draft = match self.is_local() {
            true => self.unnamed().map(|file| Draft {
                file,
                name: DraftName::None,
            }),
            false => named(),
        };
        draft.inspect_err(|error| self.log(error)).ok()
    }

    /// Begins entry `name`, or continues it: the draft has what earlier jobs have written of it, which is to be checked.
    pub fn resume(&self, name: &[u8; 32], bytes: u64) -> Option<Draft> {
        let fresh = self.begin(bytes)?;
        let lasting = || {
            (bytes >= RESUMED_BYTES_MIN && self.is_local()).then_some(())?;
            let path = self.directory.join(to_hex(name)).with_extension("part");
            let file = open_shared(&path).ok()?;
            // It is locked while a job whose home sleeps may still write it.
            file.try_lock().ok()?;
            // Its last writer may have made it an entry meanwhile, which guests map.
            let (open, named) = (file.metadata().ok()?, fs::symlink_metadata(&path).ok()?);
            (open.ino() == named.ino() && named.nlink() == 1 && open.len() <= bytes)
                .then_some(())?;
            let name = DraftName::Lasting(path);
            Some(Draft { file, name })
        };
        lasting().or(Some(fresh))
    }

    fn unnamed(&self) -> io::Result<File> {
        File::options()
            .read(true)
            .write(true)
            .mode(0o600)
            .custom_flags(OFlag::O_TMPFILE.bits())
            .open(&self.directory)
    }

    /// Whether guests may map entries. On a network file system another host could evict one, which would end them.
    pub fn is_local(&self) -> bool {
        *self.is_local.get_or_init(|| self.unnamed().is_ok())
    }

    /// Makes a `draft` an entry.
    pub fn finish(&self, name: &[u8; 32], draft: Draft) {
        if let Err(error) = self.link(&self.directory.join(to_hex(name)), draft) {
            self.log(&error);
        }
    }

    fn log(&self, error: &io::Error) {
        tracing::debug!("add to {}: {error}", self.directory.display());
    }

    fn link(&self, path: &Path, Draft { file, name }: Draft) -> io::Result<()> {
        let open = format!("/proc/self/fd/{}", file.as_raw_fd());
        let link = || linkat(AT_FDCWD, &*open, AT_FDCWD, path, AtFlags::AT_SYMLINK_FOLLOW);
        match name {
            // Another host that shares the directory may be reading its own.
            DraftName::Temporary(_) if path.exists() => return Ok(()),
            DraftName::Temporary(name) => name.persist(path)?,
            // No rename: that would replace the entry of a job that has been faster.
            DraftName::Lasting(name) => {
                link().map_err(io::Error::from).and(fs::remove_file(name))?
            }
            DraftName::None => link()?,
        }
        self.count(file.metadata()?.len().next_multiple_of(4096));
        Ok(())
    }

    /// Counts bytes that have been `taken` of the limit, and restores it if that is due.
    pub fn count(&self, taken: u64) {
        if self.added.fetch_add(taken, Relaxed) + taken > self.bytes_max / SLACK_PART {
            self.trim();
        }
    }

    /// The limit for this partition and those beside it.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Leaves so many `bytes` of the limit to files that are kept outside the cache, instead of the last such number.
    pub fn leave_room(&self, bytes: u64) {
        let former = self.left.swap(bytes, Relaxed);
        self.count(bytes.saturating_sub(former));
    }

    /// Restores the size limit. A runtime that has given up root sees its own partition only, and its daemon all.
    pub fn trim(&self) {
        self.added.store(0, Relaxed);
        let root = self.directory.join("..");
        let bytes_max = self.bytes_max.saturating_sub(self.left.load(Relaxed));
        match fs::read_dir(&root) {
            Ok(_) => trim(&root, bytes_max),
            Err(_) => evict(entries(&self.directory).collect(), bytes_max),
        }
    }
}

/// Opens or creates a file that the jobs of a partition use in turn.
fn open_shared(path: &Path) -> io::Result<File> {
    let flags = OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    File::options()
        .read(true)
        .write(true)
        .mode(0o600)
        .custom_flags(flags.bits())
        .open(path)
}

fn entries(directory: &Path) -> impl Iterator<Item = (PathBuf, fs::Metadata)> + use<> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    all.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
}

/// Returns name, number of files and bytes on disk of each partition in `root`.
pub fn usage(root: &Path) -> Vec<(String, u64, u64)> {
    let sum = |(path, _): (PathBuf, _)| {
        let (files, bytes) = entries(&path).fold((0, 0), |(files, bytes), (_, meta)| {
            (files + 1, bytes + meta.blocks() * 512)
        });
        Some((path.file_name()?.to_str()?.to_owned(), files, bytes))
    };
    entries(root)
        .filter_map(sum)
        .filter(|(_, files, _)| *files > 0)
        .collect()
}

/// Evicts the entries of all partitions in `root` that were used longest ago, until at most `bytes_max` are left.
/// Guests keep those that they have mapped.
pub fn trim(root: &Path, bytes_max: u64) {
    let partitions = entries(root).filter(|(_, meta)| meta.is_dir());
    evict(
        partitions.flat_map(|(path, _)| entries(&path)).collect(),
        bytes_max,
    );
}

/// Removes the entries of all partitions in `root`, unless that has been done: earlier releases have cached private
/// and unread files. Subdirectories stay, since they hold saved changes.
///
/// # Errors
/// An entry may be left, so the next call begins again.
pub fn purge_once(root: &Path) -> io::Result<()> {
    let mark = root.join(PURGED);
    if mark.exists() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    // Another daemon may share the cache.
    let unless_gone = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    };
    let mut result = Ok(());
    for (partition, _) in entries(root).filter(|(_, meta)| meta.is_dir()) {
        for (path, _) in entries(&partition).filter(|(_, meta)| !meta.is_dir()) {
            result = result.and(fs::remove_file(path).or_else(unless_gone));
        }
        // The removals before the mark, also after a power failure.
        result = result.and(
            File::open(partition)
                .and_then(|it| it.sync_all())
                .or_else(unless_gone),
        );
    }
    result.and_then(|()| File::create(mark).map(drop))
}

fn evict(mut all: Vec<(PathBuf, fs::Metadata)>, bytes_max: u64) {
    all.sort_by_key(|(_, meta)| {
        std::cmp::Reverse((meta.atime(), meta.atime_nsec()).max((meta.mtime(), meta.mtime_nsec())))
    });
    let mut bytes = 0;
    for (path, meta) in all {
        bytes += meta.blocks().max(1) * 512;
        if bytes > bytes_max {
            // Another process may have evicted it.
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn entries_are_made_without_unnamed_files() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path().join("one"), 1 << 20).unwrap();
        store.is_local.set(false).unwrap();
        let (late, abandoned) = (store.begin(1).unwrap(), store.begin(1).unwrap());
        store.put(&[0; 32], b"first");
        store.finish(&[0; 32], late);
        drop(abandoned);
        assert_eq!(
            io::read_to_string(store.get(&[0; 32]).unwrap()).unwrap(),
            "first"
        );
        assert_eq!(entries(&store.directory).count(), 1);
    }

    #[test]
    fn a_long_draft_outlasts_its_job_and_has_one_writer() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path().join("one"), 1 << 30).unwrap();
        let resume = || store.resume(&[0; 32], RESUMED_BYTES_MIN).unwrap();
        resume().file.write_all(b"begun").unwrap();
        assert!(store.get(&[0; 32]).is_none());
        let (next, rival) = (resume(), resume());
        let contents = [&next, &rival].map(|draft| io::read_to_string(&draft.file).unwrap());
        assert_eq!(contents, ["begun", ""]);
        store.finish(&[0; 32], rival);
        store.finish(&[0; 32], next);
        assert_eq!(entries(&store.directory).count(), 1);
    }

    #[test]
    fn partitions_share_a_limit_but_no_entries() {
        const KIB: u64 = 1024;
        let root = tempfile::tempdir().unwrap();
        let [one, other] =
            ["one", "other"].map(|name| Store::open(root.path().join(name), 256 * KIB).unwrap());
        let put =
            |store: &Store, name, bytes: u64| store.put(&[name; 32], &vec![name; bytes as usize]);
        put(&one, 0, 32 * KIB);
        assert!(one.get(&[0; 32]).is_some() && other.get(&[0; 32]).is_none());
        one.get(&[0; 32])
            .unwrap()
            .set_times(
                fs::FileTimes::new()
                    .set_accessed(std::time::UNIX_EPOCH)
                    .set_modified(std::time::UNIX_EPOCH),
            )
            .unwrap();
        put(&one, 1, 65 * KIB);
        (2..12).for_each(|name| put(&other, name, 32 * KIB));
        assert!(one.get(&[0; 32]).is_none() && one.get(&[1; 32]).is_none());
        assert_eq!(usage(root.path()), [("other".to_owned(), 8, 256 * KIB)]);
        trim(root.path(), 0);
        assert_eq!(usage(root.path()), []);
    }

    #[test]
    fn earlier_entries_are_purged_once_and_saved_changes_stay() {
        let root = tempfile::tempdir().unwrap();
        let [one, other] =
            ["one", "other"].map(|name| Store::open(root.path().join(name), 1 << 20).unwrap());
        let saved = one.directory.join("unsent/changes");
        fs::create_dir(one.directory.join("unsent")).unwrap();
        for path in [&saved, &other.directory.join("00.part")] {
            fs::write(path, "earlier").unwrap();
        }
        one.put(&[0; 32], b"earlier");
        purge_once(root.path()).unwrap();
        assert!(one.get(&[0; 32]).is_none() && entries(&other.directory).count() == 0);
        trim(root.path(), 0);
        one.put(&[1; 32], b"later");
        purge_once(root.path()).unwrap();
        assert!(one.get(&[1; 32]).is_some() && saved.exists());
    }

    #[test]
    fn a_directory_that_others_can_write_is_not_used() {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(private_directory(root.path().into()), None);
    }
}
