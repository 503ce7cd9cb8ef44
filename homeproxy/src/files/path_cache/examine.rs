//! Finds the facts about a path. Everything that they depend on is watched before it is looked at.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, UNIX_EPOCH};

use image::process_state::mapped_files::{self, FileIdentity};
use nix::sys::inotify::WatchDescriptor;
use nix::unistd::{AccessFlags, access, geteuid};
use protocol::messages::path_cache::{
    CONTENT_BYTES_MAX, Examine, Facts, HEAD_BYTES, Known, PATH_BYTES_MAX, Stat,
};
use sys::limits;
use sys::thread::lock;

use super::watches::Need;
use super::{PathCache, kept};
use crate::files::file_systems::FILE_SYSTEMS;
use crate::files::writers;

/// What has changed within this time will probably change again, and is not cached.
const SETTLED: Duration = Duration::from_secs(1);
/// Most symbolic links in a path, path_resolution(7).
const LINKS_MAX: u32 = 40;
/// Part of the home proxy's limit of open files that the cache may use.
const FILES_PART: u64 = 4;

/// Where a path leads.
pub(super) enum End {
    /// To nothing.
    Absent,
    /// To this path without symbolic links before its end.
    At(PathBuf),
}

impl PathCache {
    /// Returns the facts about a path, and the first bytes of its file.
    pub(super) fn examine(&self, asked: &Examine) -> (Facts<FileIdentity>, Vec<u8>) {
        let generation = self.generation();
        let mut facts = Facts {
            generation,
            access: [None; 8],
            stat: None,
            lstat: None,
            link: None,
            open: None,
            mapped: None,
        };
        let content = self.find(asked, &mut facts);
        (facts, content.unwrap_or_default())
    }

    /// Fills in one fact after another, as far as they can be watched.
    fn find(&self, asked: &Examine, facts: &mut Facts<FileIdentity>) -> Option<Vec<u8>> {
        let path = Path::new(OsStr::from_bytes(&asked.path));
        let end = self.walk(path)?;
        facts.link = known(fs::read_link(path).map(|target| target.into_os_string().into_vec()));
        let may =
            |mode| known(access(path, AccessFlags::from_bits_retain(mode)).map_err(Into::into));
        facts.access = match may(libc::F_OK) {
            Some(Ok(())) => std::array::from_fn(|mode| may(mode as i32)),
            failed => [failed; 8],
        };
        let End::At(real) = end else {
            facts.stat = known(fs::metadata(path).map(|meta| words(&meta)));
            facts.lstat = known(fs::symlink_metadata(path).map(|meta| words(&meta)));
            facts.open = known(Err(fs::metadata(path).err()?));
            return None;
        };
        let (watch, file) = self.watch_whole(&real)?;
        let meta = fs::metadata(path);
        let content = match (&meta, file) {
            (Ok(meta), Some(file)) if asked.is_read => self.keep(file, meta, facts),
            _ => None,
        };
        // After the read, which may have changed the time of access.
        if self.pin_times(watch).is_some() {
            facts.stat = known(fs::metadata(path).map(|meta| words(&meta)));
            facts.lstat = known(fs::symlink_metadata(path).map(|meta| words(&meta)));
        }
        if let Err(error) = meta {
            facts.open = known(Err(error));
        }
        content
    }

    fn pin_times(&self, watch: WatchDescriptor) -> Option<()> {
        lock(&self.state).watches.as_mut()?.pin_times(watch)
    }

    fn watch(&self, path: &Path, need: Need<'_>) -> Option<WatchDescriptor> {
        lock(&self.state).watches.as_mut()?.add(path, need)
    }

    /// Follows an absolute path as the kernel does, and watches each step. `None`: a change could go unnoticed, or
    /// is to be expected.
    pub(super) fn walk(&self, path: &Path) -> Option<End> {
        let names = |path: &Path| {
            path.iter()
                .rev()
                .map(OsStr::to_owned)
                .collect::<Vec<OsString>>()
        };
        let (mut at, mut rest, mut links) = (PathBuf::new(), names(path), 0);
        (path.is_absolute() && path.as_os_str().len() <= PATH_BYTES_MAX).then_some(())?;
        while let Some(name) = rest.pop() {
            if name == "/" {
                at = name.into();
                continue;
            }
            let next = at.join(&name);
            if lock(&self.state).watches.as_ref()?.is_directory(&next) {
                at = next;
                continue;
            }
            is_local(&at).then_some(())?;
            // Look first: a watch of a temporary file would end the generation for nothing.
            let is_settled = match fs::symlink_metadata(&next) {
                Ok(meta) => meta.is_dir() || has_settled(&meta),
                Err(_) => has_settled(&fs::metadata(&at).ok()?),
            };
            let watch = is_settled.then(|| self.watch(&at, Need::Entry(&name)))??;
            match fs::symlink_metadata(&next) {
                // Where names have no case, any new entry may be this one.
                Err(_) => return self.watch(&at, Need::Entries).map(|_| End::Absent),
                Ok(_) if name == ".." => drop(at.pop()),
                Ok(meta) if meta.is_symlink() && links < LINKS_MAX => {
                    let watch = self.watch(&next, Need::Times)?;
                    rest.extend(names(&fs::read_link(&next).ok()?));
                    self.pin_times(watch)?;
                    links += 1;
                }
                // Paths that differ only in "." count as equal.
                Ok(meta) if meta.is_dir() && name != "." => {
                    lock(&self.state)
                        .watches
                        .as_mut()?
                        .note_directory(watch, &next);
                    at = next;
                }
                Ok(meta) if meta.is_dir() || meta.is_file() => at = next,
                Ok(_) => return None,
            }
        }
        is_local(&at).then(|| self.watch(&at, Need::Rights))??;
        Some(End::At(at))
    }

    /// Watches all that stat(2) shows of a directory or a regular file. Returns the watch, and the latter, open.
    fn watch_whole(&self, real: &Path) -> Option<(WatchDescriptor, Option<Arc<File>>)> {
        let meta = fs::metadata(real).ok().filter(has_settled)?;
        if meta.is_dir() {
            self.watch(real, Need::Entries)?;
            return Some((self.watch(real, Need::Times)?, None));
        }
        // Only guests wait until we have closed a deleted file, so others must not miss much disk space meanwhile.
        (meta.len() <= CONTENT_BYTES_MAX || self.digests.has(&meta)).then_some(())?;
        let mount = kept::mount_of(real)?;
        lock(&self.state).files.allows_mount(mount).then_some(())?;
        // Nobody tells us who has another user's file open, so only those of the system are trusted.
        let is_own = geteuid().is_root() || geteuid().as_raw() == meta.uid();
        (is_own || meta.uid() == 0 && meta.mode() & 0o022 == 0).then_some(())?;
        let number = self.watch(real, Need::Content)?;
        let file = Arc::new(mapped_files::open(real).ok()?);
        // Descriptors are given out from the lowest on.
        let files_max = limits::get(0, limits::RLIMIT_NOFILE).ok()?.soft / FILES_PART;
        ((file.as_raw_fd() as u64) < files_max).then_some(())?;
        let is_guarded = lock(&self.state).watches.as_mut()?.guard(number, &file);
        (is_guarded && !writers::has_hidden_writer(&file)).then_some((number, Some(file)))
    }

    /// Keeps a file for guests that open it. Returns its first bytes.
    fn keep(
        &self,
        file: Arc<File>,
        meta: &Metadata,
        facts: &mut Facts<FileIdentity>,
    ) -> Option<Vec<u8>> {
        let is_mapped = self.digests.has(meta) && sys::executable::try_map(file.as_fd()).is_ok();
        let is_whole = meta.len() <= CONTENT_BYTES_MAX && !is_mapped;
        let mut content = vec![
            0;
            if is_whole {
                meta.len()
            } else {
                meta.len().min(HEAD_BYTES)
            } as usize
        ];
        file.read_exact_at(&mut content, 0).ok()?;
        facts.mapped = is_mapped
            .then(|| FileIdentity::of(&file, &self.digests).ok())
            .flatten()
            .filter(|file| !file.is_large());
        let state = &mut *lock(&self.state);
        // No host would release a file of an old generation.
        (facts.generation == self.generation.load(SeqCst)).then_some(())?;
        facts.open = Some(Ok(state.files.add(
            file,
            facts.mapped.clone(),
            facts.generation,
        )));
        Some(content)
    }
}

fn is_local(path: &Path) -> bool {
    let system = nix::sys::statfs::statfs(path);
    system.is_ok_and(|system| FILE_SYSTEMS.contains(&(system.filesystem_type().0 as u64)))
}

fn has_settled(meta: &Metadata) -> bool {
    let changed = UNIX_EPOCH.checked_add(Duration::new(
        meta.ctime().max(0) as u64,
        meta.ctime_nsec() as u32,
    ));
    changed
        .and_then(|changed| changed.elapsed().ok())
        .is_some_and(|age| age >= SETTLED)
}

/// Leaves out errors that may pass by themselves.
fn known<T>(result: io::Result<T>) -> Known<T> {
    match result.map_err(|error| error.raw_os_error()) {
        Ok(found) => Some(Ok(found)),
        Err(Some(errno @ (libc::ENOENT | libc::ENOTDIR | libc::EINVAL | libc::EACCES))) => {
            Some(Err(errno as u8))
        }
        Err(_) => None,
    }
}

fn words(meta: &Metadata) -> Stat {
    let mode_and_user = u64::from(meta.mode()) | u64::from(meta.uid()) << 32;
    let times = [
        meta.atime(),
        meta.atime_nsec(),
        meta.mtime(),
        meta.mtime_nsec(),
        meta.ctime(),
        meta.ctime_nsec(),
    ];
    let mut stat = Stat::default();
    stat[..9].copy_from_slice(&[
        meta.dev(),
        meta.ino(),
        meta.nlink(),
        mode_and_user,
        meta.gid().into(),
        meta.rdev(),
        meta.size(),
        meta.blksize(),
        meta.blocks(),
    ]);
    stat[9..15].copy_from_slice(&times.map(i64::cast_unsigned));
    stat
}
