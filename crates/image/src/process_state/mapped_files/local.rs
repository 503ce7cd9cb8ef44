//! The files of a host that stand for files at home.
//!
//! A capture learns from a mapping's inode and name which file it is at home. So a file here stands for one file there, as long
//! as a guest may have it mapped.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use sys::maps;
use sys::thread::lock;

use super::version::Version;
use super::{Digests, FileIdentity, examine, open};

/// Most files that stay open while no guest maps them.
const IDLE_FILES_MAX: usize = 1024;

/// Inode and name of a file of this node, as maps shows them.
type Shown = (u64, String);

fn name_of(file: &File) -> io::Result<String> {
    let name = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    Ok(name.to_string_lossy().into_owned())
}

fn shown(file: &File) -> io::Result<Shown> {
    Ok((maps::mapped_inode(file.as_fd())?.inode, name_of(file)?))
}

/// Opens a copy for reading only: otherwise mprotect(2) would let a guest write what all of them map.
fn read_only(file: &File) -> io::Result<File> {
    File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Returns the key of a changed copy of `file`: no content has its digest.
fn variant_of(file: &FileIdentity) -> FileIdentity {
    FileIdentity {
        digest: file.digest.map(|byte| !byte),
        ..file.clone()
    }
}

/// A file of this node that stands for one at home.
struct Local {
    file: Arc<File>,
    shown: Shown,
    /// Homenode has made it, and nobody changes it. Otherwise it is the node's own, and is checked at each use.
    is_copy: bool,
    /// [`State::uses`] at its last use.
    last_use: u64,
}

impl Local {
    /// Whether a thread has it, or is about to map it.
    fn is_lent(&self) -> bool {
        Arc::strong_count(&self.file) > 1 || Arc::weak_count(&self.file) > 0
    }
}

#[derive(Default)]
struct State {
    open: HashMap<FileIdentity, Local>,
    /// The file at home that each stands for.
    homes: HashMap<Shown, FileIdentity>,
    /// Those of `homes` that have been evicted. They stay until the next eviction: the last one may have missed a newborn guest.
    evicted: HashSet<Shown>,
    uses: u64,
    /// Number and bytes of the files that have been added since the last eviction.
    added: (usize, u64),
}

impl State {
    /// Returns the file for `wanted`, and whether it is a copy.
    fn lend(&mut self, wanted: &FileIdentity) -> Option<(Arc<File>, bool)> {
        let local = self.open.get_mut(wanted)?;
        self.uses += 1;
        local.last_use = self.uses;
        Some((Arc::clone(&local.file), local.is_copy))
    }
}

/// A file that no thread of the runtime uses.
struct Idle {
    identity: FileIdentity,
    inode: u64,
    last_use: u64,
    is_in_memory: bool,
    /// It has lost its name, so only mappings and descriptors keep its space in use.
    is_removed: bool,
}

/// Returns the files among `idle`, which begin with the last used, that exceed the limits; and the bytes of the others in memory.
fn beyond_limits<'a>(
    idle: impl Iterator<Item = &'a Idle>,
    memory_bytes_max: u64,
) -> (Vec<&'a Idle>, u64) {
    let (mut files, mut bytes, mut beyond) = (0, 0, Vec::new());
    for file in idle {
        let more = if file.is_in_memory {
            file.identity.bytes
        } else {
            0
        };
        if file.is_removed || files == IDLE_FILES_MAX || bytes + more > memory_bytes_max {
            beyond.push(file);
        } else {
            (files, bytes) = (files + 1, bytes + more);
        }
    }
    (beyond, bytes)
}

/// Open files of this node that stand for files at home.
#[derive(Default)]
pub struct LocalFiles {
    digests: Digests,
    /// Whether only files that everybody may read are used: a job could probe for the content of others.
    only_public: bool,
    state: Mutex<State>,
}

impl LocalFiles {
    /// No files yet.
    pub fn new(digests: Digests, only_public: bool) -> LocalFiles {
        LocalFiles {
            digests,
            only_public,
            ..LocalFiles::default()
        }
    }

    /// Opens this node's own file at the path of `wanted`, if its length shows that it can be that.
    pub fn open_own(&self, wanted: &FileIdentity) -> Option<File> {
        let allows = |path: &Path, others: u32| {
            // A link could lead through a closed directory.
            fs::symlink_metadata(path)
                .is_ok_and(|meta| !meta.is_symlink() && meta.mode() & others == others)
        };
        let path = Path::new(&wanted.path);
        let is_public =
            || allows(path, 0o044) && path.ancestors().skip(1).all(|above| allows(above, 0o011));
        let fits =
            fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.len() == wanted.bytes);
        (fits && (!self.only_public || is_public())).then(|| open(path).ok())?
    }

    /// Whether the content of `wanted` already stands for another file at home.
    pub fn has_other_name(&self, wanted: &FileIdentity) -> bool {
        let is_other = |other: &FileIdentity| other.digest == wanted.digest && other != wanted;
        lock(&self.state).homes.values().any(is_other)
    }

    /// Finds a local file with the content of `wanted`: at the path, among the adopted ones, or by
    /// copying another one.
    pub fn find(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        let known = lock(&self.state).lend(wanted);
        if let Some((file, is_copy)) = known
            && (is_copy || self.has(&file, wanted))
        {
            return Some(file);
        }
        if let Some(file) = self.open_own(wanted)
            && self.has(&file, wanted)
            && let Ok(file) = self.insert(wanted, file, false)
        {
            return Some(file);
        }
        if wanted.is_large() {
            return None;
        }
        let same = lock(&self.state)
            .open
            .iter()
            .find(|(identity, _)| identity.digest == wanted.digest)
            .map(|(_, local)| Arc::clone(&local.file))?;
        let mut original = File::open(format!("/proc/self/fd/{}", same.as_raw_fd())).ok()?;
        let mut copy = sys::memfd::create(c"homenode-file").ok()?;
        io::copy(&mut original, &mut copy).ok()?;
        self.adopt(wanted, copy).ok()
    }

    /// Finds the [adopted](Self::adopt) copy of `wanted`.
    pub fn find_copy(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        let (file, is_copy) = lock(&self.state).lend(wanted)?;
        is_copy.then_some(file)
    }

    /// Whether this node's own file at the path of `wanted` has changed so lately that it would be hashed at each use.
    pub fn has_new_own(&self, wanted: &FileIdentity) -> bool {
        fs::metadata(&wanted.path).is_ok_and(|meta| !Version::anywhere(&meta).is_settled())
    }

    fn has(&self, file: &File, wanted: &FileIdentity) -> bool {
        let found = self.digests.of(file);
        found.is_ok_and(|(digest, bytes)| digest == wanted.digest && bytes == wanted.bytes)
    }

    /// Adopts `file`, which is from home or from a cache, if it has the content of `wanted`.
    pub fn adopt(&self, wanted: &FileIdentity, file: File) -> io::Result<Arc<File>> {
        let found = examine(&file, &Version::of(&file)?)?;
        if (found.digest, found.bytes) != (wanted.digest, wanted.bytes) {
            return Err(io::Error::other(format!(
                "{} changed during the transfer",
                wanted.path
            )));
        }
        self.insert(wanted, read_only(&file)?, true)
    }

    /// Adopts a changed copy of `wanted`. A capture takes it for that file, but only [`find_variant`](Self::find_variant) finds it.
    pub fn adopt_variant(&self, wanted: &FileIdentity, file: &File) -> io::Result<Arc<File>> {
        let file = self.insert(&variant_of(wanted), read_only(file)?, true)?;
        self.stands_for(&file, wanted.clone()).map(|()| file)
    }

    /// Finds the changed copy of `wanted`, unless it has been evicted.
    pub fn find_variant(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        self.find_copy(&variant_of(wanted))
    }

    /// Has `file` stand for `wanted`. Fails if it is the node's own, and still stands for another file with that content.
    fn insert(&self, wanted: &FileIdentity, file: File, is_copy: bool) -> io::Result<Arc<File>> {
        let (shown, file) = (shown(&file)?, Arc::new(file));
        let state = &mut *lock(&self.state);
        if let Some(other) = state.homes.get(&shown).filter(|other| *other != wanted) {
            if !is_copy && other.digest == wanted.digest {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            // The file has been overwritten. If it gets the former content again, it has to be inserted again.
            if state
                .open
                .get(other)
                .is_some_and(|local| local.shown == shown)
            {
                state.open.remove(other);
            }
        }
        state.evicted.remove(&shown);
        state.homes.insert(shown.clone(), wanted.clone());
        state.uses += 1;
        state.added = (state.added.0 + 1, state.added.1 + wanted.bytes);
        let local = Local {
            file: Arc::clone(&file),
            shown,
            is_copy,
            last_use: state.uses,
        };
        state.open.insert(wanted.clone(), local);
        Ok(file)
    }

    /// Whether many files, or more than so many `bytes`, have been added since the last [eviction](Self::evict).
    pub fn has_grown_by(&self, bytes: u64) -> bool {
        let (files, added) = lock(&self.state).added;
        files > IDLE_FILES_MAX / 4 || added > bytes
    }

    /// Closes files that no guest has mapped: those that have lost their names, and those used longest ago beyond a number and
    /// beyond `memory_bytes_max` in memory. `mapped` returns the inodes of all mappings. Returns the bytes of such files that
    /// stay in memory. Two evictions must not overlap.
    pub fn evict(&self, memory_bytes_max: u64, mapped: impl FnOnce() -> HashSet<u64>) -> u64 {
        // The files before the mappings: otherwise one could be mapped and returned in between.
        let (idle, has_evicted) = self.idle();
        let (beyond, bytes) = beyond_limits(idle.iter(), memory_bytes_max);
        if beyond.is_empty() && !has_evicted {
            return bytes;
        }
        let mapped = mapped();
        let unmapped = idle.iter().filter(|file| !mapped.contains(&file.inode));
        let (beyond, bytes) = beyond_limits(unmapped, memory_bytes_max);
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        for shown in state
            .evicted
            .extract_if(|(inode, _)| !mapped.contains(inode))
        {
            state.homes.remove(&shown);
        }
        let mut closed = Vec::new();
        for Idle {
            identity, last_use, ..
        } in beyond
        {
            if state
                .open
                .get(identity)
                .is_some_and(|local| local.last_use == *last_use)
            {
                closed.extend(state.open.remove(identity));
            }
        }
        state
            .evicted
            .extend(closed.iter().map(|local| local.shown.clone()));
        // Freeing their space takes long.
        drop(guard);
        bytes
    }

    /// Returns the files that are not lent, the last used first, and whether evicted ones are still remembered.
    fn idle(&self) -> (Vec<Idle>, bool) {
        let mut state = lock(&self.state);
        state.added = (0, 0);
        let has_evicted = !state.evicted.is_empty();
        let describe = |(identity, local): (&FileIdentity, &Local)| {
            let idle = Idle {
                identity: identity.clone(),
                inode: local.shown.0,
                last_use: local.last_use,
                is_in_memory: local.shown.1.starts_with("/memfd:"),
                is_removed: false,
            };
            (idle, Arc::clone(&local.file))
        };
        let all = Vec::from_iter(
            state
                .open
                .iter()
                .filter(|(_, local)| !local.is_lent())
                .map(describe),
        );
        drop(state);
        let mut idle = Vec::from_iter(all.into_iter().map(|(idle, file)| Idle {
            is_removed: !idle.is_in_memory && !file.metadata().is_ok_and(|meta| meta.nlink() > 0),
            ..idle
        }));
        idle.sort_by_key(|file| Reverse(file.last_use));
        (idle, has_evicted)
    }

    /// Records which file at home `file` stands for, without a look at its content.
    ///
    /// # Errors
    /// The file's name cannot be read.
    pub fn stands_for(&self, file: &File, at_home: FileIdentity) -> io::Result<()> {
        let (shown, mut state) = (shown(file)?, lock(&self.state));
        state.evicted.remove(&shown);
        state.homes.insert(shown, at_home);
        Ok(())
    }

    /// Whether the file with this inode here stands for content that does not change.
    pub fn is_copy(&self, inode: u64) -> bool {
        lock(&self.state)
            .homes
            .iter()
            .any(|((here, _), home)| *here == inode && home.bytes > 0)
    }

    /// Forgets what `file` stands for.
    pub fn forget(&self, file: &File) {
        if let Ok(here) = maps::mapped_inode(file.as_fd()) {
            lock(&self.state)
                .homes
                .retain(|(inode, _), _| *inode != here.inode);
        }
    }

    /// Returns the file at home for a mapping with this inode and name here.
    pub fn home_of(&self, inode: u64, name: &str) -> Option<FileIdentity> {
        // Suffix in maps for a file that was deleted after it was mapped.
        const NAMELESS: &str = " (deleted)";
        let state = lock(&self.state);
        let of = |name: &str| state.homes.get(&(inode, name.to_owned())).cloned();
        // The node's own file may have been renamed, as by the guest itself where it shares a file system with home.
        let renamed = || {
            let mut same = state.open.values().filter(|local| local.shown.0 == inode);
            let local = same.find(|local| name_of(&local.file).is_ok_and(|now| now == name))?;
            of(&local.shown.1)
        };
        of(name)
            .or_else(|| of(name.strip_suffix(NAMELESS)?))
            .or_else(renamed)
    }
}

#[cfg(test)]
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

    fn identity(path: &str, content: &[u8], inode: u64) -> FileIdentity {
        FileIdentity {
            digest: *blake3::hash(content).as_bytes(),
            bytes: content.len() as u64,
            path: path.into(),
            device: (8, 1),
            inode,
        }
    }

    fn home_of(files: &LocalFiles, file: &File) -> Option<FileIdentity> {
        let (inode, name) = shown(file).unwrap();
        files.home_of(inode, &name)
    }

    #[test]
    fn an_own_file_stands_for_its_present_content_and_for_one_file() {
        let (files, own) = (
            LocalFiles::default(),
            tempfile::NamedTempFile::new().unwrap(),
        );
        let path = own.path().to_str().unwrap();
        for content in [b"one", b"two", b"one"] {
            fs::write(path, content).unwrap();
            let wanted = identity(path, content, 1);
            assert_eq!(home_of(&files, &files.find(&wanted).unwrap()), Some(wanted));
        }
        let [first, replaced] = [1, 2].map(|inode| identity(path, b"one", inode));
        let [of_first, of_replaced] = [&first, &replaced].map(|of| files.find(of).unwrap());
        assert_eq!(home_of(&files, &of_first), Some(first));
        assert_eq!(home_of(&files, &of_replaced), Some(replaced));
    }

    #[test]
    fn only_files_that_are_neither_mapped_nor_lent_are_evicted() {
        let files = LocalFiles::default();
        let all = [0, 1, 2, 3].map(|byte| identity("/no/file", &[byte; 10], byte.into()));
        let [mapped, _lent, old, new] = [0, 1, 2, 3].map(|byte| {
            let mut copy = sys::memfd::create(c"homenode-file").unwrap();
            copy.write_all(&[byte; 10]).unwrap();
            files.adopt(&all[usize::from(byte)], copy).unwrap()
        });
        let [mapped, old, _] = [mapped, old, new].map(|file| shown(&file).unwrap());
        let evict = || files.evict(15, || HashSet::from([mapped.0]));
        assert_eq!(evict(), 10);
        assert_eq!(
            all.map(|of| files.find_copy(&of).is_some()),
            [true, true, false, true]
        );
        assert!(files.home_of(old.0, &old.1).is_some());
        evict();
        assert!(files.home_of(old.0, &old.1).is_none());
    }
}
