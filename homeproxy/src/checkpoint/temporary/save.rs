//! Finds the temporary files of a job, and copies them into its checkpoint.
//!
//! The kernel does not say which process has made a file. So an entry of a temporary directory counts as the job's, with all
//! below it, if it is of the job's user, is younger than the job, and has a name that is in the job's memory or contains one of
//! its pids. In a `TMPDIR` that is not public, entries with other names are saved as well, but never overwrite anything.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use aho_corasick::AhoCorasick;
use anyhow::{Context, ensure};
use image::checkpoint::file::{MAGIC, Writer};
use image::checkpoint::schema::{Checkpoint, RegularFile, Role, Temporary, TemporaryKind};

use crate::checkpoint::as_path;
use crate::checkpoint::descriptors::regular_files;
use crate::checkpoint::descriptors::regular_files::PUBLIC_DIRECTORIES;
use crate::checkpoint::origin::Origin;

/// Most entries of a checkpoint.
const ENTRIES_MAX: usize = 100_000;
/// Most bytes of all copies. Further files are only known by length and time.
const BYTES_MAX: u64 = 1 << 30;

/// Returns the entries of the job of `checkpoint`, whose pages are in `file` already.
pub(in crate::checkpoint) fn save(
    checkpoint: &Checkpoint,
    origin: &Origin,
    file: &File,
    writer: &mut Writer<&File>,
) -> anyhow::Result<Vec<Temporary>> {
    let pids = Vec::from_iter(checkpoint.processes.iter().map(|process| process.kin.pid));
    let candidates = candidates(&pids, origin);
    if candidates.is_empty() {
        return Ok(Vec::new());
    }
    writer.flush()?;
    let are_named = are_named(&candidates, checkpoint, file)?;
    let mut saver = Saver {
        open: HashMap::from_iter(checkpoint.files.iter().map(|of| (as_path(&of.path), of))),
        bytes_left: BYTES_MAX,
        writer,
    };
    let is_public = |path: &Path| {
        PUBLIC_DIRECTORIES
            .iter()
            .any(|of| path.parent() == Some(of.as_ref()))
    };
    let mut due = Vec::from_iter(candidates.into_iter().zip(are_named));
    due.retain(|(path, is_named)| *is_named || !is_public(path));
    let (mut saved, mut seen) = (Vec::new(), BTreeSet::new());
    // Last in, first out: a `TMPDIR` within another entry is reached by that.
    due.reverse();
    while let Some((path, is_named)) = due.pop() {
        let is_new = seen.insert(path.clone());
        let entry = match is_new.then(|| saver.entry(&path, is_named)) {
            Some(Ok(Some(entry))) => entry,
            // Another program's may vanish, or be closed to us.
            Some(Err(error)) if is_named && error.kind() != io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("save {}", path.display()));
            }
            _ => continue,
        };
        if entry.kind == TemporaryKind::Directory {
            let below = fs::read_dir(&path).into_iter().flatten().flatten();
            due.extend(below.map(|below| (below.path(), is_named)));
        }
        saved.push(entry);
        ensure!(
            saved.len() <= ENTRIES_MAX,
            "it has more than {ENTRIES_MAX} temporary files, such as {}",
            path.display()
        );
    }
    Ok(saved)
}

/// Returns the entries of the temporary directories of these processes that may be theirs, in order.
fn candidates(pids: &[i32], origin: &Origin) -> BTreeSet<PathBuf> {
    let mut directories = Vec::from(PUBLIC_DIRECTORIES.map(PathBuf::from));
    directories.push(std::env::temp_dir());
    let mut users = BTreeSet::from([sys::process::ids().uid]);
    for pid in pids {
        users.extend(fs::metadata(format!("/proc/{pid}")).map(|meta| meta.uid()));
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let variables = environment.split(|byte| *byte == 0);
        let named = variables.filter_map(|variable| variable.strip_prefix(b"TMPDIR="));
        directories.extend(
            named.map(|path| Path::new(&format!("/proc/{pid}/cwd")).join(OsStr::from_bytes(path))),
        );
    }
    let directories = BTreeSet::from_iter(directories.iter().flat_map(fs::canonicalize));
    let entries = directories
        .iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    let is_young = |meta: &Metadata| {
        let changed =
            UNIX_EPOCH + Duration::new(meta.ctime().max(0) as u64, meta.ctime_nsec() as u32);
        meta.created().unwrap_or(changed) >= origin.began
    };
    let may_be_theirs = |entry: &fs::DirEntry| {
        let is_new = |meta| is_young(&meta) && users.contains(&meta.uid());
        entry.metadata().is_ok_and(is_new) || origin.temporary.contains(&entry.path())
    };
    entries
        .filter(may_be_theirs)
        .map(|entry| entry.path())
        .collect()
}

/// Returns for each of the `paths` whether its name has to do with the job.
fn are_named(
    paths: &BTreeSet<PathBuf>,
    checkpoint: &Checkpoint,
    file: &File,
) -> anyhow::Result<Vec<bool>> {
    let names = paths.iter().map(|of| of.file_name().unwrap_or_default());
    let names = Vec::from_iter(names.map(OsStr::as_bytes));
    let pids = BTreeSet::from_iter(checkpoint.ids().map(|pid| pid.to_string().into_bytes()));
    let has_pid = |name: &&[u8]| {
        name.split(|byte| !byte.is_ascii_digit())
            .any(|number| pids.contains(number))
    };
    let mut found = Vec::from_iter(names.iter().map(has_pid));
    let (search, file) = (AhoCorasick::new(&names)?, sys::file_view::of(file)?);
    let processes = checkpoint.processes.iter();
    let texts = processes.flat_map(|process| [process.pages.of(&file), &process.directory]);
    for text in texts.chain(checkpoint.files.iter().map(|open| &open.path[..])) {
        for name in search.find_overlapping_iter(text) {
            found[name.pattern()] = true;
        }
    }
    Ok(found)
}

struct Saver<'a, 'f> {
    /// The files that the job has open.
    open: HashMap<&'a Path, &'a RegularFile>,
    bytes_left: u64,
    writer: &'a mut Writer<&'f File>,
}

impl Saver<'_, '_> {
    /// `None`: it needs no entry, or can have none.
    fn entry(&mut self, path: &Path, is_named: bool) -> io::Result<Option<Temporary>> {
        let (meta, open) = (fs::symlink_metadata(path)?, self.open.get(path).copied());
        let kind = match meta.file_type() {
            _ if open.is_some_and(|open| open.copy.is_some() || open.role == Role::Stream) => None,
            kind if kind.is_dir() => Some(TemporaryKind::Directory),
            kind if kind.is_fifo() => Some(TemporaryKind::Fifo),
            kind if kind.is_symlink() => Some(TemporaryKind::Link(
                fs::read_link(path)?.into_os_string().into_vec(),
            )),
            kind if kind.is_file() => self.file(path, meta.len(), is_named)?,
            _ => None,
        };
        Ok(kind.map(|kind| Temporary {
            path: path.as_os_str().as_bytes().to_vec(),
            kind,
            mode: meta.mode() & 0o7777,
            owner: (meta.uid(), meta.gid()),
            modified: (meta.mtime(), meta.mtime_nsec()),
            is_reset: is_named && open.is_none(),
        }))
    }

    fn file(
        &mut self,
        path: &Path,
        bytes: u64,
        is_named: bool,
    ) -> io::Result<Option<TemporaryKind>> {
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let mut file = File::options().read(true).custom_flags(flags).open(path)?;
        // Each checkpoint would contain the one before.
        let mut magic = [0; MAGIC.len()];
        if file.read_exact(&mut magic).is_ok() && magic == MAGIC {
            return Ok(None);
        }
        let Some(left) = self.bytes_left.checked_sub(bytes) else {
            return Ok(is_named.then_some(TemporaryKind::File { bytes, copy: None }));
        };
        self.bytes_left = left;
        let copy = Some(regular_files::copy(&file, bytes, self.writer)?);
        Ok(Some(TemporaryKind::File { bytes, copy }))
    }
}
