//! `/dev/shm`. Shared memory on FUSE is several times slower than on tmpfs, so the job gets an overlay: home's
//! directory below, and a tmpfs of this host above. This file carries the upper layer's changes down, and so home. A
//! file that is open or mapped for writing stays above: it may be shared memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use replica::CHUNK_BYTES;

use crate::shared::by_proc;
use crate::shared::entries::conflict_names;
use crate::shared::locate;
use crate::shared::untold::NAMED_MAX;
use crate::shared::view::SHARED_MEMORY;

/// Two writes that are this close may give a file the same mtime: two ticks of the slowest kernel.
const TICKS: Duration = Duration::from_millis(20);
/// Set on an upper directory that hides the lower one.
const OPAQUE: &str = "user.overlay.opaque";

pub(crate) struct Layers {
    upper: OwnedFd,
    lower: OwnedFd,
    /// The stamps of both layers' files when they were last made equal, by the paths in the upper layer.
    equal: BTreeMap<PathBuf, [Option<Stamp>; 2]>,
    /// When the last pass began.
    last_pass: SystemTime,
    /// Whether home has not got a file in the last pass.
    has_failed: bool,
    /// A line for each such file and each conflict, until the user is told.
    pub(crate) problems: BTreeSet<String>,
}

/// Mode, size and mtime.
type Stamp = (u32, u64, Option<SystemTime>);

/// How thorough a pass is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    /// It looks only for the job's changes.
    Upper,
    Stamps,
    /// On tmpfs a write through a mapping need not set the mtime.
    Contents,
}

fn find(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::symlink_metadata(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        found => found.map(Some),
    }
}

fn stamp(meta: &Metadata) -> Stamp {
    match meta.is_dir() {
        true => (meta.mode(), 0, None),
        false => (meta.mode(), meta.len(), meta.modified().ok()),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    find(path)?.map_or(Ok(()), |meta| {
        if meta.is_dir() {
            fs::remove_dir_all(path)
        } else {
            fs::remove_file(path)
        }
    })
}

fn names(directory: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(directory)?
        .map(|entry| Ok(entry?.file_name().into()))
        .collect()
}

fn open(path: &Path, is_written: bool) -> io::Result<File> {
    let mut options = File::options();
    options
        .read(true)
        .write(is_written)
        .create(is_written)
        .mode(0o600);
    options
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)
}

/// Makes the file at `to` equal to the one `from`, which has these attributes. It writes only the parts that differ.
fn copy((from, meta): (&Path, &Metadata), to: &Path) -> io::Result<()> {
    let former =
        find(to)?.filter(|former| former.file_type() == meta.file_type() && !meta.is_symlink());
    if former.is_none() {
        remove(to)?;
    }
    if meta.is_symlink() {
        return std::os::unix::fs::symlink(fs::read_link(from)?, to);
    } else if meta.is_dir() && former.is_none() {
        fs::create_dir(to)?;
    } else if meta.is_file() {
        let (source, mut present) = (
            open(from, false)?,
            former.as_ref().map(|_| open(to, false)).transpose()?,
        );
        let mut target = None;
        for offset in (0..meta.len()).step_by(CHUNK_BYTES as usize) {
            let mut both = [0, 1].map(|_| vec![0; CHUNK_BYTES.min(meta.len() - offset) as usize]);
            source.read_exact_at(&mut both[0], offset)?;
            present.take_if(|present| present.read_exact_at(&mut both[1], offset).is_err());
            if present.is_none() || both[0] != both[1] {
                let file = target.take().map_or_else(|| open(to, true), Ok)?;
                target.insert(file).write_all_at(&both[0], offset)?;
            }
        }
        if target.is_some()
            || former
                .as_ref()
                .is_none_or(|former| stamp(former) != stamp(meta))
        {
            let file = target.map_or_else(|| open(to, true), Ok)?;
            file.set_len(meta.len())
                .and_then(|()| file.set_modified(meta.modified()?))?;
        }
    }
    match former.is_some_and(|former| former.mode() == meta.mode()) {
        true => Ok(()),
        false => fs::set_permissions(to, Permissions::from_mode(meta.mode())),
    }
}

impl Layers {
    /// Takes both directories, which are open with `O_PATH`.
    pub(crate) fn new(upper: OwnedFd, lower: OwnedFd) -> Layers {
        Layers {
            upper,
            lower,
            equal: BTreeMap::new(),
            last_pass: SystemTime::UNIX_EPOCH,
            has_failed: false,
            problems: BTreeSet::new(),
        }
    }

    fn paths(&self, path: &Path) -> [PathBuf; 2] {
        [&self.upper, &self.lower].map(|layer| by_proc(layer).join(path))
    }

    /// Makes the layers equal wherever the upper one has an entry.
    pub(crate) fn reconcile(&mut self, pass: Pass) {
        let began = SystemTime::now();
        self.has_failed = false;
        let (mut waiting, mut removed) =
            (names(&by_proc(&self.upper)).unwrap_or_default(), Vec::new());
        let mut gone = self.equal.clone();
        while let Some(path) = waiting.pop() {
            gone.remove(&path);
            match self.visit(&path, pass, &mut removed) {
                Ok(below) => waiting.extend(below.iter().map(|name| path.join(name))),
                // The job has just removed it.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    self.has_failed = true;
                    self.report(
                        &path,
                        &format!("{error}; later jobs find it until the container ends"),
                    );
                }
            }
        }
        // Only now, because the job may have renamed them.
        for path in gone.into_keys().rev().chain(removed) {
            let [upper, lower] = self.paths(&path);
            if !self.has_failed && remove(&lower).is_ok() {
                let left = find(&upper).ok().flatten().filter(is_whiteout);
                self.equal.remove(&path);
                self.equal
                    .extend(left.map(|meta| (path, [Some(stamp(&meta)), None])));
            }
        }
        self.last_pass = began;
    }

    fn report(&mut self, path: &Path, why: &str) {
        if self.problems.len() < NAMED_MAX {
            self.problems.insert(format!(
                "cannot write {SHARED_MEMORY}/{} as the job has done: {why}",
                path.display()
            ));
        }
    }

    /// Makes one entry equal, or adds it to those that the job has `removed`. Returns the names below it.
    fn visit(
        &mut self,
        path: &Path,
        pass: Pass,
        removed: &mut Vec<PathBuf>,
    ) -> io::Result<Vec<PathBuf>> {
        let [upper, lower] = self.paths(path);
        let own = fs::symlink_metadata(&upper)?;
        let is_recent = own.modified()? + TICKS >= self.last_pass;
        let compares = own.is_file() && (pass == Pass::Contents || is_recent);
        let is_unchanged = (self.equal.get(path)).is_some_and(|it| it[0] == Some(stamp(&own)));
        if pass == Pass::Upper && own.is_file() && is_unchanged && !compares {
            return Ok(Vec::new());
        }
        let is_carried = own.is_dir() || own.is_symlink() || is_whiteout(&own);
        if !is_carried && (!own.is_file() || sys::lease::has_writer(open(&upper, false)?.as_fd())) {
            return Ok(Vec::new());
        }
        let homes = find(&lower)?;
        let (job_has_changed, home_has_changed) = match (self.equal.get(path), &homes) {
            (Some([above, below]), _) => (
                *above != Some(stamp(&own)),
                *below != homes.as_ref().map(stamp),
            ),
            // The kernel keeps the mtime when it copies a file up.
            (None, Some(homes)) if own.is_file() && homes.modified().ok() > own.created().ok() => {
                (own.modified().ok() >= own.created().ok(), true)
            }
            (None, _) => (true, false),
        };
        match homes.filter(|_| home_has_changed) {
            None if home_has_changed && !job_has_changed && !own.is_dir() => remove(&upper)?,
            Some(_) if is_whiteout(&own) => remove(&upper)?,
            Some(homes) if !own.is_dir() => {
                if job_has_changed {
                    self.put_beside(path, &own)?;
                }
                if homes.is_file() {
                    copy((&lower, &homes), &upper)?
                } else {
                    remove(&upper)?
                }
            }
            _ if is_whiteout(&own) => {
                removed.extend(job_has_changed.then(|| path.to_owned()));
                return Ok(Vec::new());
            }
            _ if job_has_changed || compares => copy((&upper, &own), &lower)?,
            _ => {}
        }
        let present = match home_has_changed {
            true => find(&upper)?,
            // What the job has written since the copy began is found by the next pass.
            false => Some(own),
        };
        let Some(present) = present else {
            self.equal.remove(path);
            return Ok(Vec::new());
        };
        let stamps = [Some(stamp(&present)), find(&lower)?.as_ref().map(stamp)];
        self.equal.insert(path.to_owned(), stamps);
        let below = if present.is_dir() {
            names(&upper)?
        } else {
            Vec::new()
        };
        if present.is_dir() && rustix::fs::lgetxattr(&upper, OPAQUE, &mut [0; 1]).is_ok() {
            // The job has removed the directory, and has made another. The lower one shows through from now on.
            let hidden = names(&lower)?
                .into_iter()
                .filter(|name| !below.contains(name));
            hidden
                .into_iter()
                .try_for_each(|name| remove(&lower.join(name)))?;
            rustix::fs::lremovexattr(&upper, OPAQUE)?;
        }
        Ok(below)
    }

    /// Gives the job's version of a file another name at home.
    fn put_beside(&mut self, path: &Path, own: &Metadata) -> io::Result<()> {
        let [upper, lower] = self.paths(path);
        let names = conflict_names(path.file_name().unwrap_or_default().as_bytes(), "shm");
        let mut free = names.filter(|name| {
            find(&lower.with_file_name(name.as_os_str())).is_ok_and(|it| it.is_none())
        });
        let name = free.next().ok_or(ErrorKind::AlreadyExists)?;
        copy((&upper, own), &lower.with_file_name(name.as_os_str()))?;
        self.report(
            path,
            &format!("it has been changed at home, too, and the job's version is {name:?}"),
        );
        Ok(())
    }

    /// Empties the upper layer, if home has all of it. No process may be left. Returns whether it had anything.
    pub(crate) fn clear(&mut self) -> bool {
        let upper = by_proc(&self.upper);
        let names = names(&upper)
            .ok()
            .filter(|_| !self.has_failed)
            .unwrap_or_default();
        for name in &names {
            // What stays is compared again.
            let _ = remove(&upper.join(name));
        }
        self.equal.retain(|_, _| self.has_failed);
        !names.is_empty()
    }

    /// Returns the lower file that takes the locks of an open `file` of the overlay at home. It is made if it is
    /// missing.
    pub(crate) fn lock_file(&mut self, file: &OwnedFd) -> Option<OwnedFd> {
        let path = fs::read_link(by_proc(file)).ok()?;
        let path = path
            .strip_prefix(SHARED_MEMORY)
            .ok()
            .filter(|_| rustix::fs::fstat(file).is_ok_and(|it| it.st_nlink > 0))?;
        let [_, lower] = self.paths(path);
        if find(&lower).ok()?.is_none() {
            fs::create_dir_all(lower.parent()?).ok()?;
            let made = open(&lower, true).and_then(|file| file.metadata()).ok()?;
            self.equal
                .insert(path.to_owned(), [None, Some(stamp(&made))]);
        }
        locate(lower).ok().map(Into::into)
    }
}

/// Whether an entry of the upper layer stands for a file that has been removed.
fn is_whiteout(meta: &Metadata) -> bool {
    meta.file_type().is_char_device()
}
