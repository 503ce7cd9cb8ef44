//! File systems whose leases can be relied on.

use std::os::fd::AsFd;
use std::path::Path;

use nix::sys::statfs::{fstatfs, statfs};

/// `f_type` of file systems on which a lease reports every change of a file, statfs(2).
pub(crate) const FILE_SYSTEMS: &[u64] = &[
    0xef53,      // ext2, ext3, ext4
    0x5846_5342, // XFS
    0x9123_683e, // Btrfs
    0x0102_1994, // tmpfs
    0xf2f5_2010, // F2FS
    0x2fc1_2fc1, // ZFS
    0xca45_1a4e, // bcachefs
    OVERLAYFS,
];
/// A lease misses [some writers](super::writers::has_hidden_writer) there.
pub(crate) const OVERLAYFS: u64 = 0x794c_7630;

/// Whether `file` is on one of [`FILE_SYSTEMS`].
pub(crate) fn is_local(file: impl AsFd) -> bool {
    fstatfs(file).is_ok_and(|system| FILE_SYSTEMS.contains(&(system.filesystem_type().0 as u64)))
}

/// The same for the file at `path`.
pub(crate) fn is_local_at(path: &Path) -> bool {
    statfs(path).is_ok_and(|system| FILE_SYSTEMS.contains(&(system.filesystem_type().0 as u64)))
}

/// Returns the room that an ordinary user has on the file system of `file`.
pub(crate) fn free_bytes(file: &impl AsFd) -> Option<u64> {
    let disk = nix::sys::statvfs::fstatvfs(file).ok()?;
    Some(disk.blocks_available().saturating_mul(disk.fragment_size()))
}
