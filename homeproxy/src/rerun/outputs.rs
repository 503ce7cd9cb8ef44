//! Files that a program has opened, as far as starting it again concerns them.

use std::fs::{self, File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::files::file_systems::is_local_at;

/// `/dev/null`, `/dev/zero`, `/dev/random` and `/dev/urandom`.
const HARMLESS_DEVICES: [(u32, u32); 4] = [(1, 3), (1, 5), (1, 8), (1, 9)];

/// What a path named before a program opened it for writing. Former content could not be brought back.
#[derive(Clone, Copy)]
pub(super) enum Before {
    Absent,
    /// An empty file, with its identity and the time of its last change.
    Empty((u64, u64), SystemTime),
}

/// A file that only the program has filled. It is not kept open: then it could not be executed.
pub(super) struct Output {
    path: PathBuf,
    identity: (u64, u64),
    before: Before,
}

fn identity(meta: &Metadata) -> (u64, u64) {
    (meta.dev(), meta.ino())
}

fn link(pid: i32, fd: i32) -> PathBuf {
    format!("/proc/{pid}/fd/{fd}").into()
}

/// Whether reading descriptor `fd` of process `pid` takes nothing from others.
pub(super) fn is_repeatable(pid: i32, fd: i32) -> bool {
    fs::metadata(link(pid, fd)).is_ok_and(|meta| {
        let device = (libc::major(meta.rdev()), libc::minor(meta.rdev()));
        meta.is_file()
            || meta.is_dir()
            || meta.file_type().is_char_device() && HARMLESS_DEVICES.contains(&device)
    })
}

impl Before {
    /// Examines `path` of process `pid`.
    pub(super) fn at(pid: i32, path: &Path) -> Option<Before> {
        let ours = match path.strip_prefix("/") {
            Ok(below) => Path::new(&format!("/proc/{pid}/root")).join(below),
            Err(_) => Path::new(&format!("/proc/{pid}/cwd")).join(path),
        };
        // Below `/proc/self` and `/dev/fd` a path means something else to us, and may lead nowhere.
        let has_plain_directory = || ours.parent().is_some_and(is_local_at);
        match fs::symlink_metadata(&ours) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                has_plain_directory().then_some(Before::Absent)
            }
            Ok(meta) if meta.is_file() && meta.len() == 0 => {
                Some(Before::Empty(identity(&meta), meta.modified().ok()?))
            }
            _ => None,
        }
    }
}

impl Output {
    /// The file that process `pid` has just opened as `fd`, if that is the one of `before`.
    pub(super) fn behind(pid: i32, fd: i32, before: Before) -> Option<Output> {
        let link = link(pid, fd);
        let meta = fs::metadata(&link).ok()?;
        let is_meant = match before {
            Before::Absent => true,
            Before::Empty(former, _) => former == identity(&meta),
        };
        (is_meant && meta.is_file() && is_local_at(&link)).then_some(())?;
        Some(Output {
            path: fs::read_link(link).ok()?,
            identity: identity(&meta),
            before,
        })
    }

    /// Makes it as it was. `None`: it has been moved or replaced, or cannot be changed.
    pub(super) fn undo(&self) -> Option<()> {
        fs::symlink_metadata(&self.path)
            .ok()
            .filter(|meta| identity(meta) == self.identity)?;
        match self.before {
            Before::Absent => fs::remove_file(&self.path).ok(),
            Before::Empty(_, modified) => {
                let file = File::options()
                    .write(true)
                    .truncate(true)
                    .open(&self.path)
                    .ok()?;
                file.set_modified(modified).ok()
            }
        }
    }
}
