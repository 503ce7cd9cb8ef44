//! Regular files of a checkpoint: what is saved of them, and how a restart puts them back.

use std::collections::HashMap;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use image::checkpoint::file::Writer;
use image::checkpoint::schema::{Extent, Fingerprint, RegularFile, Role};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::seals::{self, MEMFD};
use crate::checkpoint::leads_to;
use crate::checkpoint::set_aside::SetAside;
use crate::checkpoint::{as_path, link_to, shown};
use crate::file_facts::mapping_source::other_name;

/// The temporary directories that all programs share.
pub(crate) const PUBLIC_DIRECTORIES: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

/// Longest file that is saved or, as an input, known by its content. An output that the job does not read is known by so many
/// bytes before its end: neither its name nor its inode tell that it has not been replaced or rewritten.
const SMALL_BYTES_MAX: u64 = 64 << 20;
/// Bytes copied at once.
const PIECE_BYTES: u64 = 1 << 20;
/// Ending in /proc of a name that the file does not have any more.
const NAMELESS: &[u8] = b" (deleted)";

/// Seals of memfds, by their indices among the files.
type Seals = Vec<(u32, i32)>;

/// Access of a job to a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    Read,
    Write,
    Append,
    /// Reading and writing.
    Update,
    /// Writing by a standard stream of mosexec.
    Stream,
    /// A shared mapping.
    Map,
}

/// The regular files of the processes of a checkpoint.
#[derive(Default)]
pub(crate) struct RegularFiles {
    /// Each file, opened with O_PATH, and its uses.
    all: Vec<(File, Vec<Use>)>,
    by_inode: HashMap<(u64, u64), u32>,
    /// By index, those that guests have mapped. Opening them would break home's own lease.
    held: HashMap<u32, Arc<File>>,
}

fn open_path(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .custom_flags(libc::O_PATH)
        .open(path)
}

impl RegularFiles {
    /// Adds a use of the file behind a `link` in /proc. Returns its index.
    pub(crate) fn add(&mut self, link: &Path, used: Use) -> io::Result<u32> {
        let file = open_path(link)?;
        let meta = file.metadata()?;
        let known = self.by_inode.entry((meta.dev(), meta.ino()));
        let index = *known.or_insert_with(|| {
            self.all.push((file, Vec::new()));
            self.all.len() as u32 - 1
        });
        self.all[index as usize].1.push(used);
        Ok(index)
    }

    /// Adds a `file` that home shares with guests. Returns its index.
    pub(crate) fn add_shared(&mut self, file: Arc<File>) -> io::Result<u32> {
        let link = link_to(&file);
        let (name, inode) = (fs::read_link(&link)?, file.metadata()?.ino());
        let renamed = name.to_str().and_then(|name| other_name(name, inode));
        let index = self.add(&renamed.unwrap_or(link), Use::Map)?;
        self.held.insert(index, file);
        Ok(index)
    }

    /// Describes the files, and copies those that a restart may have to make. Adds those that are cut back then
    /// to `outputs`.
    pub(crate) fn save(
        self,
        writer: &mut Writer<&File>,
        outputs: &mut Vec<File>,
    ) -> anyhow::Result<(Vec<RegularFile>, Seals)> {
        let mut sealed = Seals::new();
        let save = |(index, (file, uses)): (u32, (File, Vec<Use>))| {
            let path = fs::read_link(link_to(&file))?.into_os_string().into_vec();
            let name = shown(&path);
            let content = match self.held.get(&index) {
                Some(held) => held.try_clone(),
                None => File::open(link_to(&file)),
            };
            let saved = describe(path, &file.metadata()?, &uses, &content, writer).context(name)?;
            match (saved.role, content) {
                (Role::Output | Role::Stream, Ok(file)) => outputs.push(file),
                (Role::Deleted, Ok(file)) if saved.path.starts_with(MEMFD) => {
                    sealed.extend(seals::of(&file).ok().map(|seals| (index, seals)));
                }
                _ => {}
            }
            Ok(saved)
        };
        let files = (0..)
            .zip(self.all)
            .map(save)
            .collect::<anyhow::Result<_>>()?;
        Ok((files, sealed))
    }
}

fn describe(
    mut path: Vec<u8>,
    meta: &Metadata,
    uses: &[Use],
    content: &io::Result<File>,
    writer: &mut Writer<&File>,
) -> anyhow::Result<RegularFile> {
    let only = |some: &[Use]| uses.iter().all(|used| some.contains(used));
    // NFS renames a file that is deleted while it is open.
    let is_renamed = (as_path(&path).file_name())
        .is_some_and(|name| name.as_encoded_bytes().starts_with(b".nfs"));
    let role = match () {
        () if meta.nlink() == 0 || is_renamed => Role::Deleted,
        () if !leads_to(&path, meta) => bail!("it has another name now"),
        // Files of the kernel have no content that stays.
        () if path.starts_with(b"/sys/") => Role::Unknown,
        () if uses.contains(&Use::Map) => Role::Mapped,
        () if only(&[Use::Read]) => Role::Input,
        () if only(&[Use::Stream]) => Role::Stream,
        () => Role::Output,
    };
    if role == Role::Deleted && path.ends_with(NAMELESS) {
        path.truncate(path.len() - NAMELESS.len());
    }
    let bytes = if role == Role::Unknown { 0 } else { meta.len() };
    let from = match role {
        Role::Input => (bytes <= SMALL_BYTES_MAX).then_some(0),
        Role::Output | Role::Stream if only(&[Use::Write, Use::Append, Use::Stream]) => {
            Some(bytes.saturating_sub(SMALL_BYTES_MAX))
        }
        Role::Output => Some(0),
        _ => None,
    };
    let fingerprint = match (from, content) {
        (Some(from), Ok(file)) => Fingerprint::Digest {
            from,
            digest: digest(file, from, bytes)?,
        },
        _ if role == Role::Input => Fingerprint::Modified(meta.mtime(), meta.mtime_nsec()),
        _ => Fingerprint::None,
    };
    let copy = match (role, content) {
        (Role::Deleted | Role::Mapped, Err(error)) => bail!("read it: {error}"),
        (Role::Deleted | Role::Mapped, Ok(file)) => Some(copy(file, bytes, writer)?),
        // The job may write it again by position, as for a header.
        (Role::Output, Ok(file)) if uses.contains(&Use::Write) && bytes <= SMALL_BYTES_MAX => {
            Some(copy(file, bytes, writer)?)
        }
        (Role::Input | Role::Output, Ok(file)) if is_temporary(&path, meta) => {
            Some(copy(file, bytes, writer)?)
        }
        _ => None,
    };
    Ok(RegularFile {
        path,
        bytes,
        mode: meta.mode() & 0o777,
        role,
        fingerprint,
        copy,
    })
}

/// Whether a small file of this user is directly in a directory that a reboot may empty.
fn is_temporary(path: &[u8], meta: &Metadata) -> bool {
    let mut directories = PUBLIC_DIRECTORIES
        .map(PathBuf::from)
        .into_iter()
        .chain(fs::canonicalize(std::env::temp_dir()));
    directories.any(|directory| as_path(path).parent() == Some(&directory))
        && meta.len() <= SMALL_BYTES_MAX
        && meta.uid() == sys::process::ids().uid
}

fn digest(mut file: &File, from: u64, end: u64) -> io::Result<[u8; 32]> {
    file.seek(SeekFrom::Start(from))?;
    Ok(blake3::Hasher::new()
        .update_reader(file.take(end - from))?
        .finalize()
        .into())
}

/// Appends the first `bytes` of `file` to the checkpoint, without its holes.
pub(crate) fn copy(
    file: &File,
    bytes: u64,
    writer: &mut Writer<&File>,
) -> io::Result<Vec<(u64, Extent)>> {
    let (mut parts, mut at) = (Vec::new(), 0);
    while at < bytes {
        let start = match lseek(file, at as i64, Whence::SeekData) {
            Err(Errno::ENXIO) => break,
            start => (start? as u64).min(bytes),
        };
        at = lseek(file, start as i64, Whence::SeekHole).map_or(bytes, |hole| hole as u64);
        at = at.min(bytes).min(start + PIECE_BYTES);
        let mut piece = vec![0; (at - start) as usize];
        file.read_exact_at(&mut piece, start)?;
        parts.push((start, writer.append(&piece)?));
    }
    Ok(parts)
}

/// Checks that a restart can continue with the file that has the path of `saved` now, which was of user `owner`. Changes nothing.
///
/// # Errors
/// What is wrong with it, by name.
pub(crate) fn check(saved: &RegularFile, owner: u32) -> anyhow::Result<()> {
    let (path, name) = (as_path(&saved.path), shown(&saved.path));
    // What is cut back or overwritten must not be the target of another user's link.
    let found = match saved.role {
        Role::Deleted | Role::Stream => return Ok(()),
        Role::Output | Role::Mapped => fs::symlink_metadata(path),
        Role::Input | Role::Unknown => fs::metadata(path),
    };
    let meta = match found {
        Ok(meta) => meta,
        Err(error) if error.kind() == io::ErrorKind::NotFound && saved.copy.is_some() => {
            return Ok(());
        }
        Err(error) => bail!("{name}, which was open: {error}"),
    };
    ensure!(
        meta.is_file(),
        "{name}, which was open, is of another kind now"
    );
    if is_reset(saved) {
        let is_public = (path.parent().and_then(|above| fs::metadata(above).ok()))
            .is_some_and(|above| above.mode() & 0o002 != 0);
        ensure!(
            !is_public || meta.uid() == owner,
            "{name}, which it has written, belongs to another user now: remove it"
        );
        // Others have cut an output, or replaced it.
        if saved.role == Role::Mapped || meta.len() >= saved.bytes {
            return Ok(());
        }
    }
    compare(saved, &meta).map_err(|how| {
        anyhow::anyhow!("{name} {how}: bring back the file as it was at the checkpoint")
    })
}

/// Whether a restart gives a file its saved content, whatever it has now.
fn is_reset(saved: &RegularFile) -> bool {
    saved.role == Role::Mapped || saved.role == Role::Output && saved.copy.is_some()
}

/// Compares the file at the path of `saved`, which has this metadata. The error is the end of a sentence about it.
fn compare(saved: &RegularFile, meta: &Metadata) -> Result<(), String> {
    if meta.len() < saved.bytes || saved.role == Role::Input && meta.len() != saved.bytes {
        return Err(format!("has {} bytes, but had {}", meta.len(), saved.bytes));
    }
    let is_same = match saved.fingerprint {
        Fingerprint::None => true,
        Fingerprint::Modified(seconds, ns) => (seconds, ns) == (meta.mtime(), meta.mtime_nsec()),
        Fingerprint::Digest {
            from,
            digest: wanted,
        } => {
            let found =
                File::open(as_path(&saved.path)).and_then(|file| digest(&file, from, saved.bytes));
            found.map_err(|error| format!("cannot be read ({error})"))? == wanted
        }
    };
    is_same
        .then_some(())
        .ok_or_else(|| "has changed".to_owned())
}

/// Makes a [checked](check) file as it was; `checkpoint` is the content of that file. Returns a descriptor by which
/// it can be opened; `None`: it is a standard stream.
pub(in crate::checkpoint) fn put_back(
    saved: &RegularFile,
    seals: Option<i32>,
    checkpoint: &[u8],
    aside: &mut SetAside,
) -> io::Result<Option<File>> {
    let path = as_path(&saved.path);
    let mut writing = File::options();
    writing
        .write(true)
        .custom_flags(libc::O_NOFOLLOW)
        .mode(0o600);
    let file = match saved.role {
        Role::Stream => return Ok(None),
        Role::Deleted => create_nameless(path, seals)?,
        _ if saved.copy.is_some() && !path.exists() => {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let file = writing.create_new(true).open(path)?;
            file.set_permissions(Permissions::from_mode(saved.mode & 0o777))?;
            file
        }
        Role::Mapped | Role::Output if is_reset(saved) && !begins_as_saved(saved, checkpoint)? => {
            let file = writing.open(path)?;
            aside.cut(&file, path, 0)?;
            file
        }
        Role::Mapped | Role::Output if aside.has_run && fs::metadata(path)?.len() > saved.bytes => {
            aside.cut(&writing.open(path)?, path, saved.bytes)?;
            return open_path(path).map(Some);
        }
        _ => return open_path(path).map(Some),
    };
    fill(&file, saved.bytes, saved.copy.iter().flatten(), checkpoint)?;
    open_path(&link_to(&file)).map(Some)
}

/// Whether the file at the path of `saved` begins with its [`copy`].
fn begins_as_saved(saved: &RegularFile, checkpoint: &[u8]) -> io::Result<bool> {
    let mut wanted = blake3::Hasher::new();
    let end = (saved.bytes, Extent::default());
    for (offset, data) in saved.copy.iter().flatten().chain([&end]) {
        let hole = offset.saturating_sub(wanted.count());
        wanted
            .update_reader(io::repeat(0).take(hole))?
            .update(data.of(checkpoint));
    }
    let found = digest(&File::open(as_path(&saved.path))?, 0, saved.bytes)?;
    Ok(wanted.finalize() == found)
}

/// Gives an empty `file` its length and the parts of its [`copy`].
pub(crate) fn fill<'a>(
    file: &File,
    bytes: u64,
    parts: impl IntoIterator<Item = &'a (u64, Extent)>,
    checkpoint: &[u8],
) -> io::Result<()> {
    file.set_len(bytes)?;
    let write = |(offset, data): &(u64, Extent)| file.write_all_at(data.of(checkpoint), *offset);
    parts.into_iter().try_for_each(write)
}

/// Creates a file without a name: in the directory of its former `path`, or else in memory.
fn create_nameless(path: &Path, seals: Option<i32>) -> io::Result<File> {
    if let Some(name) = path.as_os_str().as_encoded_bytes().strip_prefix(MEMFD) {
        return seals::create(&std::ffi::CString::new(name)?, seals);
    }
    let mut options = File::options();
    options
        .write(true)
        .custom_flags(libc::O_TMPFILE)
        .mode(0o600);
    let created = options.open(path.parent().unwrap_or(path));
    created.or_else(|_| sys::memfd::create(c"homenode-deleted"))
}

/// Cuts a standard `stream` of mosexec back, and seeks to `position`, if it is the file that was saved.
pub(in crate::checkpoint) fn continue_stream(
    saved: &RegularFile,
    mut stream: File,
    position: u64,
    aside: &mut SetAside,
) -> io::Result<()> {
    let meta = stream.metadata()?;
    if meta.is_file() && leads_to(&saved.path, &meta) && compare(saved, &meta).is_ok() {
        if aside.has_run {
            aside.cut(&stream, as_path(&saved.path), saved.bytes)?;
        }
        stream.seek(SeekFrom::Start(position))?;
    }
    Ok(())
}
