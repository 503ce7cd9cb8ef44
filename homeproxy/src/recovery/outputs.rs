//! Files that a program has created or filled since its start. They are taken back before it starts again.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::file_facts::file_systems::is_local_at;

/// `/dev/null`, `/dev/zero`, `/dev/random` and `/dev/urandom`.
const HARMLESS_DEVICES: [(u32, u32); 4] = [(1, 3), (1, 5), (1, 8), (1, 9)];

const CHANGED: &str = "another process has changed the file";

/// What a path named before a program opened it for writing. Former content could not be brought back.
#[derive(Clone, Copy)]
pub(super) enum Before {
    Absent,
    /// An empty file, with its identity and the time of its last change.
    Empty((u64, u64), SystemTime),
}

/// The files, by device and inode.
#[derive(Default)]
pub(super) struct Outputs(HashMap<(u64, u64), Output>);

/// It is not kept open: then it could not be executed.
struct Output {
    path: PathBuf,
    before: Before,
    /// Length after the last write of the process. Another one means that somebody else has written.
    length: u64,
}

pub(super) fn identity(meta: &Metadata) -> (u64, u64) {
    (meta.dev(), meta.ino())
}

pub(super) fn link(pid: i32, fd: i32) -> PathBuf {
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

/// Whether descriptor `fd` of process `pid` is a pipe, or has no inode of its own as an eventfd does.
pub(super) fn is_anonymous(pid: i32, fd: i32) -> bool {
    fs::read_link(link(pid, fd)).is_ok_and(|name| name.is_relative())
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

impl Outputs {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Paths of the files that the process has opened.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.0.values().map(|output| output.path.clone()).collect()
    }

    /// Whether each file that has content is open as one of the descriptors `fds` of process `pid`.
    pub(super) fn are_open_as(&self, pid: i32, fds: &[i32]) -> bool {
        let open = fds
            .iter()
            .filter_map(|fd| fs::metadata(link(pid, *fd)).ok());
        let open = Vec::from_iter(open.map(|meta| identity(&meta)));
        self.0
            .iter()
            .all(|(file, output)| output.length == 0 || open.contains(file))
    }

    /// Adds the file that process `pid` has just opened as `fd`. Returns whether that is the one of `before`.
    pub(super) fn add(&mut self, pid: i32, fd: i32, before: Before) -> bool {
        let link = link(pid, fd);
        let (Ok(meta), Ok(path)) = (fs::metadata(&link), fs::read_link(&link)) else {
            return false;
        };
        let is_meant = match before {
            Before::Absent => true,
            Before::Empty(former, _) => former == identity(&meta),
        };
        let output = self.0.entry(identity(&meta)).or_insert(Output {
            path,
            before,
            length: 0,
        });
        is_meant && output.length == 0 && meta.is_file() && is_local_at(&link)
    }

    /// Whether descriptor `fd` of process `pid` is a file that it has opened, and that nobody else has written.
    pub(super) fn is_untouched(&self, pid: i32, fd: i32) -> bool {
        fs::metadata(link(pid, fd)).is_ok_and(|meta| {
            self.0
                .get(&identity(&meta))
                .is_some_and(|output| output.length == meta.len())
        })
    }

    /// Records the length of a file behind a write of process `pid`. Returns whether the file is known.
    pub(super) fn note_length(&mut self, pid: i32, fd: i32) -> bool {
        fs::metadata(link(pid, fd)).is_ok_and(|meta| {
            let output = self.0.get_mut(&identity(&meta));
            output.map(|output| output.length = meta.len()).is_some()
        })
    }

    /// Makes the files as they were, or none if somebody else has written, moved or replaced one.
    pub(super) fn undo(&self) -> io::Result<()> {
        for (known, output) in &self.0 {
            let meta = fs::symlink_metadata(&output.path)?;
            if (identity(&meta), meta.len()) != (*known, output.length) {
                return Err(io::Error::other(CHANGED));
            }
        }
        self.0.values().try_for_each(|output| match output.before {
            Before::Absent => fs::remove_file(&output.path),
            Before::Empty(_, modified) => {
                let file = File::options().write(true).open(&output.path)?;
                file.set_len(0).and(file.set_modified(modified))
            }
        })
    }
}
