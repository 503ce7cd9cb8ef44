//! Entries of home's directories, for the deputy and for a job that fetches saved changes.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use replica::{Kind, Name, Time};
use rustix::fs::FileType;

/// Most names that are tried for a conflicting file, and the bytes of its own name that they keep.
const NAMES_MAX: u32 = 1000;
const STEM_BYTES_MAX: usize = 160;

/// Returns the names to try for the version of file `name` that a job on `host` has made.
pub(crate) fn conflict_names(name: &[u8], host: &str) -> impl Iterator<Item = Name> {
    names_beside(name, "conflict", host)
}

/// The same with another `word` in them.
pub(crate) fn names_beside(name: &[u8], word: &str, host: &str) -> impl Iterator<Item = Name> {
    let stem = &name[..name.len().min(STEM_BYTES_MAX)];
    let host = host.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    (1..=NAMES_MAX).filter_map(move |number| {
        let suffix = format!(".{word}-{host:.64}-{number}");
        Name::new(&[stem, suffix.as_bytes()].concat())
    })
}

pub(crate) fn kind_of(file_type: FileType) -> Kind {
    match file_type {
        FileType::Directory => Kind::Directory,
        FileType::Symlink => Kind::Symlink,
        FileType::Fifo => Kind::Fifo,
        FileType::Socket => Kind::Socket,
        FileType::CharacterDevice => Kind::CharDevice,
        FileType::BlockDevice => Kind::BlockDevice,
        FileType::RegularFile | FileType::Unknown => Kind::File,
    }
}

pub(crate) fn ctime(meta: &Metadata) -> Time {
    Time {
        seconds: meta.ctime(),
        nanos: meta.ctime_nsec() as u32,
    }
}

pub(crate) fn mtime(meta: &Metadata) -> Time {
    Time {
        seconds: meta.mtime(),
        nanos: meta.mtime_nsec() as u32,
    }
}
