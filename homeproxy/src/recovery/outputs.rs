//! Files that a process has written since its snapshot. What it has added can be taken back, and small overwrites.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use crate::files::file_systems::is_local_at;

/// `/dev/null`, `/dev/zero`, `/dev/random` and `/dev/urandom`.
const HARMLESS_DEVICES: [(u32, u32); 4] = [(1, 3), (1, 5), (1, 8), (1, 9)];

/// Most overwrites of one file, and most bytes of each.
const OVERWRITES_MAX: usize = 64;
const OVERWRITE_BYTES_MAX: usize = 64 << 10;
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

struct Output {
    origin: Origin,
    /// Length after the last write of the process. Another one means that somebody else has written.
    length: u64,
    /// The content of the snapshot that it has replaced, in that order.
    overwrites: Vec<Overwrite>,
}

/// Such as the header that a compiler fills in last.
struct Overwrite {
    at: u64,
    former: Vec<u8>,
    written: Vec<u8>,
}

impl Overwrite {
    fn undo(&self, file: &File) -> io::Result<()> {
        let mut now = vec![0; self.written.len()];
        file.read_exact_at(&mut now, self.at)?;
        match now == self.written {
            true => file.write_all_at(&self.former, self.at),
            false => Err(io::Error::other(CHANGED)),
        }
    }
}

enum Origin {
    /// The process has opened it since. It is not kept open: then it could not be executed.
    Opened(PathBuf, Before),
    /// It was open in the snapshot, with this length and time of its last change.
    Open(Arc<File>, u64, SystemTime),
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
        let path = |output: &Output| match &output.origin {
            Origin::Opened(path, _) => Some(path.clone()),
            Origin::Open(..) => None,
        };
        self.0.values().filter_map(path).collect()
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
            origin: Origin::Opened(path, before),
            length: 0,
            overwrites: Vec::new(),
        });
        let is_opened = matches!(output.origin, Origin::Opened(..)) && output.length == 0;
        is_meant && is_opened && meta.is_file() && is_local_at(&link)
    }

    /// Whether descriptor `fd` of process `pid` is a file that it has opened, and that nobody else has written.
    pub(super) fn is_untouched(&self, pid: i32, fd: i32) -> bool {
        fs::metadata(link(pid, fd)).is_ok_and(|meta| {
            self.0.get(&identity(&meta)).is_some_and(|output| {
                matches!(output.origin, Origin::Opened(..)) && output.length == meta.len()
            })
        })
    }

    /// Prepares for a write `at` an offset of a `file` that was open in the snapshot. Returns whether it can be undone.
    pub(super) fn extend(&mut self, file: Arc<File>, at: u64, data: &[u8]) -> bool {
        let Ok((meta, modified)) = file
            .metadata()
            .and_then(|meta| Ok((meta.clone(), meta.modified()?)))
        else {
            return false;
        };
        let output = self.0.entry(identity(&meta)).or_insert(Output {
            origin: Origin::Open(file, meta.len(), modified),
            length: meta.len(),
            overwrites: Vec::new(),
        });
        let (Origin::Open(file, end, _), true) = (&output.origin, output.length == meta.len())
        else {
            return false;
        };
        let mut former = vec![0; data.len().min(end.saturating_sub(at) as usize)];
        if former.is_empty() {
            return true;
        }
        let fits = former.len() <= OVERWRITE_BYTES_MAX && output.overwrites.len() < OVERWRITES_MAX;
        let is_saved = fits && file.read_exact_at(&mut former, at).is_ok();
        output.overwrites.push(Overwrite {
            at,
            written: data[..former.len()].to_vec(),
            former,
        });
        is_saved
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
            let meta = match &output.origin {
                Origin::Opened(path, _) => fs::symlink_metadata(path)?,
                Origin::Open(file, ..) => file.metadata()?,
            };
            if (identity(&meta), meta.len()) != (*known, output.length) {
                return Err(io::Error::other(CHANGED));
            }
        }
        let cut =
            |file: &File, length, modified| file.set_len(length).and(file.set_modified(modified));
        self.0.values().try_for_each(|output| match &output.origin {
            Origin::Opened(path, Before::Absent) => fs::remove_file(path),
            Origin::Opened(path, Before::Empty(_, modified)) => {
                cut(&File::options().write(true).open(path)?, 0, *modified)
            }
            Origin::Open(file, length, modified) => {
                output
                    .overwrites
                    .iter()
                    .rev()
                    .try_for_each(|of| of.undo(file))?;
                cut(file, *length, *modified)
            }
        })
    }
}
