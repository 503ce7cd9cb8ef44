//! File systems whose leases can be relied on.

use std::fs::{File, Metadata};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::statfs::statfs;
use sys::file_systems;

/// Whether `file` is on a file system on which a lease reports every change.
pub(crate) fn is_local(file: impl AsFd) -> bool {
    file_systems::kind(file).is_ok_and(file_systems::is_local)
}

/// The same for the file at `path`.
pub(crate) fn is_local_at(path: &Path) -> bool {
    kind_at(path).is_some_and(file_systems::is_local)
}

/// Returns `f_type` of the file system of the file at `path`.
pub(crate) fn kind_at(path: &Path) -> Option<u64> {
    Some(statfs(path).ok()?.filesystem_type().0 as u64)
}

/// Returns the room that an ordinary user has on the file system of `file`.
pub(crate) fn free_bytes(file: &impl AsFd) -> Option<u64> {
    let disk = nix::sys::statvfs::fstatvfs(file).ok()?;
    Some(disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// Whether the file system of `file` has room for what that lacks, because it has holes.
pub(crate) fn has_room_for_holes(file: &File, meta: &Metadata) -> bool {
    let holes = meta.len().saturating_sub(meta.blocks() * 512);
    // A file system in memory may have no limit, and shows no blocks then.
    let is_limited = || nix::sys::statvfs::fstatvfs(file).is_ok_and(|disk| disk.blocks() > 0);
    holes == 0 || !is_limited() || free_bytes(file).is_none_or(|free| free >= holes)
}
