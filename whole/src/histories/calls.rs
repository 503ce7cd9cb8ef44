//! The calls of a history, and what they do on a plain directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::rngs::SmallRng;
use rustix::fs::{CWD, FallocateFlags, RenameFlags};

#[derive(Clone)]
pub(super) struct Data(pub(super) Vec<u8>);

impl From<String> for Data {
    fn from(text: String) -> Data {
        Data(text.into())
    }
}

impl std::fmt::Debug for Data {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

#[derive(Debug, Clone)]
pub(super) enum Call {
    Create(PathBuf),
    MakeDirectory(PathBuf),
    /// The link leads nowhere.
    Symlink(PathBuf),
    Link(PathBuf, PathBuf),
    Remove(PathBuf, bool),
    Rename(PathBuf, PathBuf, u32),
    /// Without an offset it appends.
    Write(PathBuf, Option<u64>, Data),
    Truncate(PathBuf, u64),
    Punch(PathBuf, u64, u64),
    Allocate(PathBuf, u64, u64),
    Mode(PathBuf, u16),
    Read(PathBuf),
}

/// The checksum of what a call has read, or that it has failed.
pub(super) type Outcome = Result<Option<blake3::Hash>, ()>;

pub(super) const TARGET: &str = "/nowhere/at/all";
pub(super) const FILE_MODE: u16 = 0o600;
pub(super) const DIRECTORY_MODE: u16 = 0o700;

impl Call {
    pub(super) fn random(random: &mut SmallRng) -> Call {
        let mut path = || {
            let depth = [1, 1, 2, 2, 3][random.random_range(0..5)];
            PathBuf::from_iter((1..=depth).map(|level| {
                ["d", "e", "f", "g"][random.random_range(0..if level < depth { 2 } else { 4 })]
            }))
        };
        let (path, other) = (path(), path());
        let mut size = || {
            [random.random_range(1..20), random.random_range(1..300_000)]
                [usize::from(random.random_ratio(1, 6))]
        };
        let (offset, bytes) = (size() - 1, size());
        let data = Data(vec![random.random_range(1..=255); bytes as usize]);
        match random.random_range(0..26) {
            0..4 => Call::Create(path),
            4..6 => Call::MakeDirectory(
                path.parent()
                    .filter(|parent| *parent != "")
                    .map_or(path.clone(), Path::to_owned),
            ),
            6 => Call::Symlink(path),
            7 => Call::Link(path, other),
            8..11 => Call::Remove(path, random.random_ratio(1, 3)),
            11..15 => Call::Rename(
                path,
                other,
                [0, 0, libc::RENAME_NOREPLACE, libc::RENAME_EXCHANGE][random.random_range(0..4)],
            ),
            15..20 => Call::Write(path, random.random_bool(0.6).then_some(offset), data),
            20 => Call::Truncate(path, offset),
            21 => Call::Punch(path, offset, bytes),
            22 => Call::Mode(path, random.random_range(0o700..=0o777)),
            23 if bytes % 2 == 0 => Call::Allocate(path, offset, bytes),
            _ => Call::Read(path),
        }
    }

    pub(super) fn make(&self, top: &Path) -> Outcome {
        let open = |path: &PathBuf, is_append: bool| {
            File::options()
                .write(true)
                .append(is_append)
                .open(top.join(path))
        };
        let done: io::Result<()> = match self {
            Call::Create(path) => File::options()
                .write(true)
                .create_new(true)
                .mode(FILE_MODE.into())
                .open(top.join(path))
                .map(drop),
            Call::MakeDirectory(path) => fs::DirBuilder::new()
                .mode(DIRECTORY_MODE.into())
                .create(top.join(path)),
            Call::Symlink(path) => std::os::unix::fs::symlink(TARGET, top.join(path)),
            Call::Link(from, to) => fs::hard_link(top.join(from), top.join(to)),
            Call::Remove(path, false) => fs::remove_file(top.join(path)),
            Call::Remove(path, true) => fs::remove_dir(top.join(path)),
            Call::Rename(from, to, flags) => rustix::fs::renameat_with(
                CWD,
                top.join(from),
                CWD,
                top.join(to),
                RenameFlags::from_bits_retain(*flags),
            )
            .map_err(Into::into),
            Call::Write(path, Some(offset), data) => {
                open(path, false).and_then(|file| file.write_all_at(&data.0, *offset))
            }
            Call::Write(path, None, data) => {
                open(path, true).and_then(|mut file| file.write_all(&data.0))
            }
            Call::Truncate(path, size) => open(path, false).and_then(|file| file.set_len(*size)),
            Call::Punch(path, offset, bytes) => open(path, false).and_then(|file| {
                Ok(rustix::fs::fallocate(
                    file,
                    FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                    *offset,
                    *bytes,
                )?)
            }),
            Call::Allocate(path, offset, bytes) => open(path, false).and_then(|file| {
                Ok(rustix::fs::fallocate(
                    file,
                    FallocateFlags::empty(),
                    *offset,
                    *bytes,
                )?)
            }),
            Call::Mode(path, mode) => {
                fs::set_permissions(top.join(path), PermissionsExt::from_mode((*mode).into()))
            }
            Call::Read(path) => {
                return fs::read(top.join(path))
                    .map(|data| Some(blake3::hash(&data)))
                    .map_err(drop);
            }
        };
        done.map(|()| None).map_err(drop)
    }
}
