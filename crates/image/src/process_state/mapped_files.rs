//! Identifies files by their content: the same bytes are the same file on every node. Large
//! files, which would take too long to read, are identified by their inode and its times.

mod digest;

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use sys::maps::{self, MappedInode};
use sys::thread::lock;

pub use crate::schema::FileIdentity;

/// Largest file that is identified by content, and that a host copies whole.
pub const FILE_BYTES_MAX: u64 = 1 << 30;

impl FileIdentity {
    /// Identifies an open file of this node, which is home.
    ///
    /// # Errors
    /// As [`Digests::of`].
    pub fn of(file: &File, digests: &Digests) -> io::Result<FileIdentity> {
        let known = digests.known(file)?;
        let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        Ok(FileIdentity {
            digest: known.digest,
            bytes: known.bytes,
            path: path.to_string_lossy().into_owned(),
            device: known.mapped.device,
            inode: known.mapped.inode,
        })
    }

    /// Whether a host fetches only those parts of the file that its guests touch.
    pub fn is_large(&self) -> bool {
        self.bytes > FILE_BYTES_MAX
    }

    /// Device and inode that maps shows at home.
    pub fn mapped(&self) -> MappedInode {
        MappedInode {
            device: self.device,
            inode: self.inode,
        }
    }
}

/// Returns device and inode, as stat(2) shows them at home, of the large file with this digest.
pub fn inode_of_large(digest: &[u8; 32]) -> (u64, u64) {
    let (words, _) = digest.as_chunks();
    (u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1]))
}

/// Result of a guest's request to map a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mappable {
    /// The host maps a file with the same content.
    Copied(FileIdentity),
    /// The host maps its copy of a shared object.
    Shared {
        /// Number of the object.
        object: u64,
        /// The guest's descriptor is open for reading only.
        is_read_only: bool,
    },
    /// The file can be mapped only at home; the reason, for the user.
    AtHome(String),
}

/// Changes whenever the file does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Version {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl Version {
    fn of(m: &Metadata) -> Version {
        Version {
            device: m.dev(),
            inode: m.ino(),
            bytes: m.len(),
            modified: (m.mtime(), m.mtime_nsec()),
            changed: (m.ctime(), m.ctime_nsec()),
        }
    }

    /// Digest of a large file, which [`inode_of_large`] reads.
    fn digest(&self) -> [u8; 32] {
        let ((modified, modified_ns), (changed, changed_ns)) = (self.modified, self.changed);
        let state = [
            self.bytes as i64,
            modified,
            modified_ns,
            changed,
            changed_ns,
        ];
        let mut digest = *blake3::hash(state.map(i64::to_le_bytes).as_flattened()).as_bytes();
        let inode = [self.device, self.inode].map(u64::to_le_bytes);
        digest[..16].copy_from_slice(inode.as_flattened());
        digest
    }
}

/// Facts that hold as long as a file's [`Version`] is the same.
#[derive(Debug, Clone, Copy)]
struct Known {
    digest: [u8; 32],
    bytes: u64,
    mapped: MappedInode,
}

/// Digests of files on this node, valid as long as the files do not change.
#[derive(Default)]
pub struct Digests(Mutex<HashMap<Version, Arc<Mutex<Option<Known>>>>>);

impl Digests {
    /// Returns digest and length of `file`, which must be regular.
    ///
    /// # Errors
    /// Reading fails, or the file changes meanwhile.
    pub fn of(&self, file: &File) -> io::Result<([u8; 32], u64)> {
        self.known(file).map(|known| (known.digest, known.bytes))
    }

    /// Whether the digest of the file with this metadata has been asked for.
    pub fn has(&self, meta: &Metadata) -> bool {
        lock(&self.0).contains_key(&Version::of(meta))
    }

    fn known(&self, file: &File) -> io::Result<Known> {
        let meta = file.metadata()?;
        let version = Version::of(&meta);
        if !meta.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        // Programs that start at once wait for the one that reads the file.
        let entry = Arc::clone(lock(&self.0).entry(version).or_default());
        let mut entry = lock(&entry);
        if let Some(known) = *entry {
            return Ok(known);
        }
        let digest = match version.bytes > FILE_BYTES_MAX {
            true => version.digest(),
            false => digest::of_content(file, version.bytes)?,
        };
        if Version::of(&file.metadata()?) != version {
            return Err(io::Error::other("the file changes while it is read"));
        }
        let known = Known {
            digest,
            bytes: version.bytes,
            mapped: maps::mapped_inode(file.as_fd())?,
        };
        *entry = Some(known);
        Ok(known)
    }
}

/// Open files of this node that stand for files at home. Each file at home has its own, so that a
/// mapping shows to which one it belongs.
#[derive(Default)]
pub struct LocalFiles {
    digests: Digests,
    open: Mutex<HashMap<FileIdentity, Arc<File>>>,
    /// Files at home, by inode and name here.
    homes: Mutex<HashMap<(u64, String), FileIdentity>>,
}

impl LocalFiles {
    /// Finds a local file with the content of `wanted`: at the path, among the adopted ones, or by
    /// copying another one.
    pub fn find(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        let known = lock(&self.open).get(wanted).cloned();
        if let Some(file) = known
            && self.has(&file, wanted)
        {
            return Some(file);
        }
        if let Some(file) = open_regular(wanted)
            && self.has(&file, wanted)
        {
            return self.insert(wanted, file).ok();
        }
        if wanted.is_large() {
            return None;
        }
        let same = lock(&self.open)
            .iter()
            .find(|(identity, _)| identity.digest == wanted.digest)
            .map(|(_, file)| Arc::clone(file))?;
        let mut original = File::open(format!("/proc/self/fd/{}", same.as_raw_fd())).ok()?;
        let mut copy = sys::memfd::create(c"homenode-file").ok()?;
        io::copy(&mut original, &mut copy).ok()?;
        self.adopt(wanted, copy).ok()
    }

    fn has(&self, file: &File, wanted: &FileIdentity) -> bool {
        let found = self.digests.of(file);
        found.is_ok_and(|(digest, bytes)| digest == wanted.digest && bytes == wanted.bytes)
    }

    /// Adopts `file`, which was fetched from home, if it has the content of `wanted`.
    pub fn adopt(&self, wanted: &FileIdentity, file: File) -> io::Result<Arc<File>> {
        if !self.has(&file, wanted) {
            return Err(io::Error::other(format!(
                "{} changed during the transfer",
                wanted.path
            )));
        }
        self.insert(wanted, file)
    }

    fn insert(&self, wanted: &FileIdentity, file: File) -> io::Result<Arc<File>> {
        let name = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let here = maps::mapped_inode(file.as_fd())?.inode;
        let here = (here, name.to_string_lossy().into_owned());
        let file = Arc::new(file);
        lock(&self.homes).insert(here, wanted.clone());
        lock(&self.open).insert(wanted.clone(), Arc::clone(&file));
        Ok(file)
    }

    /// Records which file at home `file` stands for, without a look at its content.
    ///
    /// # Errors
    /// The file's name cannot be read.
    pub fn stands_for(&self, file: &File, at_home: FileIdentity) -> io::Result<()> {
        let name = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let here = maps::mapped_inode(file.as_fd())?.inode;
        lock(&self.homes).insert((here, name.to_string_lossy().into_owned()), at_home);
        Ok(())
    }

    /// Whether the file with this inode here stands for content that does not change.
    pub fn is_copy(&self, inode: u64) -> bool {
        lock(&self.homes)
            .iter()
            .any(|((here, _), home)| *here == inode && home.bytes > 0)
    }

    /// Forgets what `file` stands for.
    pub fn forget(&self, file: &File) {
        if let Ok(here) = maps::mapped_inode(file.as_fd()) {
            lock(&self.homes).retain(|(inode, _), _| *inode != here.inode);
        }
    }

    /// Returns the file at home for a mapping with this inode and name here.
    pub fn home_of(&self, inode: u64, name: &str) -> Option<FileIdentity> {
        // Suffix in maps for a file that was deleted after it was mapped.
        const NAMELESS: &str = " (deleted)";
        let homes = lock(&self.homes);
        let of = |name: &str| homes.get(&(inode, name.to_owned())).cloned();
        of(name).or_else(|| of(name.strip_suffix(NAMELESS)?))
    }
}

/// Opens a path from a guest or another machine for reading. The flags ensure that
/// opening a device or a pipe neither blocks nor has effects.
///
/// # Errors
/// Those of open(2).
pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
    let flags = libc::O_NONBLOCK | libc::O_NOCTTY;
    File::options().read(true).custom_flags(flags).open(path)
}

/// Opens the file at the path, if its length shows that it can be `wanted`.
fn open_regular(wanted: &FileIdentity) -> Option<File> {
    if !fs::metadata(&wanted.path).is_ok_and(|m| m.is_file() && m.len() == wanted.bytes) {
        return None;
    }
    open(&wanted.path).ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test ends at the first failure")]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn files_of_the_same_content_keep_their_names() {
        let files = LocalFiles::default();
        let mut fetched = sys::memfd::create(c"homenode-file").unwrap();
        fetched.write_all(b"content").unwrap();
        let (digest, bytes) = Digests::default().of(&fetched).unwrap();
        let identity = |path: &str, inode| FileIdentity {
            digest,
            bytes,
            path: path.into(),
            device: (8, 1),
            inode,
        };
        let (a, b) = (identity("/no/a", 1), identity("/no/b", 2));
        assert!(files.find(&a).is_none());
        let local_a = files.adopt(&a, fetched).unwrap();
        let local_b = files.find(&b).unwrap();
        for (local, wanted) in [(local_a, a), (local_b, b)] {
            let inode = local.metadata().unwrap().ino();
            let name = "/memfd:homenode-file (deleted)";
            assert_eq!(files.home_of(inode, name), Some(wanted));
        }
    }
}
