//! File systems whose leases can be relied on.

use std::os::fd::AsFd;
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
