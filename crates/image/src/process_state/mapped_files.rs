//! Identifies files by their content: the same bytes are the same file on every node. Large
//! files, which would take too long to read, are identified by their inode and its times.

mod digest;
mod local;
mod remembered;
mod version;

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use sys::file_systems;
use sys::maps::{self, MappedInode};
use sys::thread::lock;

pub use crate::schema::FileIdentity;
pub use local::LocalFiles;
use remembered::Remembered;
use version::{LASTING_BYTES, Version, proves_content};

/// Largest file that is identified by content, and that a host copies whole.
pub const FILE_BYTES_MAX: u64 = 1 << 30;

impl FileIdentity {
    /// Identifies an open file of this node, which is home.
    ///
    /// # Errors
    /// As [`Digests::of`].
    pub fn of(file: &File, digests: &Digests) -> io::Result<FileIdentity> {
        FileIdentity::of_unwritten(file, digests, &|| false)
    }

    /// The same where `is_unwritten` can tell that nobody has the file open for writing. Then even a new file is read only once.
    ///
    /// # Errors
    /// As [`Digests::of`].
    pub fn of_unwritten(
        file: &File,
        digests: &Digests,
        is_unwritten: &dyn Fn() -> bool,
    ) -> io::Result<FileIdentity> {
        let known = digests.known(file, is_unwritten)?;
        let identity = FileIdentity {
            digest: known.digest,
            bytes: known.bytes,
            path: String::new(),
            device: known.mapped.device,
            inode: known.mapped.inode,
        };
        identity.with_path_of(file)
    }

    /// The same with the name that `file` has now.
    ///
    /// # Errors
    /// That name cannot be read.
    pub fn with_path_of(self, file: &File) -> io::Result<FileIdentity> {
        let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let path = path.to_string_lossy().into_owned();
        Ok(FileIdentity { path, ..self })
    }

    /// Whether the file is too large to be hashed, or copied to a host.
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
    Copied {
        /// The file at home.
        identity: FileIdentity,
        /// The host keeps its copy only in memory.
        is_private: bool,
    },
    /// The host maps its copy of a shared object.
    Shared {
        /// Number of the object.
        object: u64,
        /// The guest's descriptor is open for reading only.
        is_read_only: bool,
    },
    /// The file can be mapped only at home, by this call.
    AtHome(reasons::HomeCall),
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
pub struct Digests {
    of_job: Mutex<HashMap<Version, Arc<Mutex<Option<Known>>>>>,
    remembered: Option<Remembered>,
}

/// Keeps a digest that the metadata of its file do not prove, as long as it lives.
pub struct Pinned(Arc<Digests>, Option<Version>);

impl Drop for Pinned {
    fn drop(&mut self) {
        if let Some(version) = &self.1 {
            lock(&self.0.of_job).remove(version);
        }
    }
}

/// Hashes `file`, which has this version.
fn examine(file: &File, version: &Version) -> io::Result<Known> {
    let digest = match version.bytes > FILE_BYTES_MAX {
        true => version.digest_of_large(file),
        false => digest::of_content(file, version.bytes)?,
    };
    if Version::anywhere(&file.metadata()?) != version.without_mount() {
        return Err(io::Error::other("the file changes while it is read"));
    }
    let mapped = match file_systems::kind(file)? {
        file_systems::EXT | file_systems::TMPFS => MappedInode {
            device: (libc::major(version.device), libc::minor(version.device)),
            inode: version.inode,
        },
        _ => maps::mapped_inode(file.as_fd())?,
    };
    Ok(Known {
        digest,
        bytes: version.bytes,
        mapped,
    })
}

impl Digests {
    /// Digests that are kept in `directory` for later jobs.
    pub fn kept_in(directory: Option<&Path>) -> Digests {
        Digests {
            remembered: directory.and_then(Remembered::open),
            ..Digests::default()
        }
    }

    /// Returns digest and length of `file`, which must be regular.
    ///
    /// # Errors
    /// Reading fails, or the file changes meanwhile.
    pub fn of(&self, file: &File) -> io::Result<([u8; 32], u64)> {
        self.known(file, &|| false)
            .map(|known| (known.digest, known.bytes))
    }

    /// Reads the `file` of a program that is about to start, so that it is not read again until the result is dropped.
    ///
    /// # Errors
    /// As [`of`](Self::of).
    pub fn pin(self: &Arc<Self>, file: &File) -> io::Result<Pinned> {
        let version = Version::of(file)?;
        let known = self.known(file, &|| false)?;
        if self.cached(&version).is_some() {
            return Ok(Pinned(Arc::clone(self), None));
        }
        lock(&self.of_job).insert(version, Arc::new(Mutex::new(Some(known))));
        Ok(Pinned(Arc::clone(self), Some(version)))
    }

    /// Whether `file` has the content that `saved` had, perhaps before a reboot. Of a large file only the metadata tell.
    pub fn is_as_saved(&self, file: &File, saved: &FileIdentity) -> bool {
        let compared = if saved.is_large() { LASTING_BYTES } else { 32 };
        self.of(file).is_ok_and(|(digest, bytes)| {
            bytes == saved.bytes && digest[..compared] == saved.digest[..compared]
        })
    }

    /// Returns the digest of a regular file that nobody is writing, and the numbers that maps shows for it. One of more
    /// than `hashed_max` bytes is read for that only if it has been [sent](Self::note_sent).
    pub fn of_unwritten(&self, file: &File, hashed_max: u64) -> Option<([u8; 32], MappedInode)> {
        let version = Version::of(file).ok()?;
        let remembered = self.remembered.as_ref();
        let is_sent = || Some(remembered?.is_marked(&Version::anywhere(&file.metadata().ok()?)));
        let known = self.cached(&version).or_else(|| {
            (version.bytes <= hashed_max || is_sent()?).then_some(())?;
            let (known, _) = self.examine_and_remember(file, &version, &|| false).ok()?;
            Some(known)
        });
        known
            .filter(|known| known.bytes <= FILE_BYTES_MAX)
            .map(|known| (known.digest, known.mapped))
    }

    /// Whether the digest of `file` is known without reading it.
    pub fn has(&self, file: &File) -> bool {
        Version::of(file).is_ok_and(|version| self.cached(&version).is_some())
    }

    fn cached(&self, version: &Version) -> Option<Known> {
        let of_job = lock(&self.of_job)
            .get(version)
            .and_then(|entry| *entry.try_lock().ok()?);
        of_job.or_else(|| self.remembered.as_ref()?.get(version))
    }

    /// Records that a host has been sent the file with this metadata, so that its digest may spare that the next time.
    pub fn note_sent(&self, meta: &Metadata) {
        self.remembered
            .as_ref()
            .inspect(|all| all.mark(&Version::anywhere(meta)));
    }

    fn known(&self, file: &File, is_unwritten: &dyn Fn() -> bool) -> io::Result<Known> {
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let version = Version::of(file)?;
        // Programs that start at once wait for the one that reads the file.
        let entry = Arc::clone(lock(&self.of_job).entry(version).or_default());
        let mut entry = lock(&entry);
        let remembered = || self.remembered.as_ref()?.get(&version);
        let (known, is_proven) = match entry.or_else(remembered) {
            Some(known) => (known, true),
            None => self.examine_and_remember(file, &version, is_unwritten)?,
        };
        match is_proven {
            true => *entry = Some(known),
            false => drop(lock(&self.of_job).remove(&version)),
        }
        Ok(known)
    }

    /// Also returns whether the facts hold as long as the file has this `version`.
    fn examine_and_remember(
        &self,
        file: &File,
        version: &Version,
        is_unwritten: &dyn Fn() -> bool,
    ) -> io::Result<(Known, bool)> {
        let is_proven = proves_content(file, version, is_unwritten);
        let known = examine(file, version)?;
        if let Some(all) = self.remembered.as_ref().filter(|_| is_proven) {
            all.put(version, &known);
        }
        Ok((known, is_proven))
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
