//! Kinds of file systems: `f_type` of statfs(2). The C libraries lack some of them.

use std::io;
use std::os::fd::AsFd;

/// ext2, ext3 and ext4.
pub const EXT: u64 = 0xef53;
/// tmpfs.
pub const TMPFS: u64 = 0x0102_1994;
/// overlayfs.
pub const OVERLAYFS: u64 = 0x794c_7630;
/// procfs, sysfs, and both versions of cgroups.
const GENERATED: [u64; 4] = [0x9fa0, 0x6265_6572, 0x0027_e0eb, 0x6367_7270];

/// Whether the kernel makes up the content of files on this `kind` of file system when they are read.
pub fn is_generated(kind: u64) -> bool {
    GENERATED.contains(&kind)
}

/// The file systems that only this kernel changes, so that leases and inotify report every change; each with its name in
/// proc_pid_mountinfo(5). Except on tmpfs and overlayfs, the digests of files also rely on their times of change.
const LOCAL: [(&str, u64); 10] = [
    ("ext2", EXT),
    ("ext3", EXT),
    ("ext4", EXT),
    ("xfs", 0x5846_5342),
    ("btrfs", 0x9123_683e),
    ("tmpfs", TMPFS),
    ("f2fs", 0xf2f5_2010),
    ("zfs", 0x2fc1_2fc1),
    ("bcachefs", 0xca45_1a4e),
    ("overlay", OVERLAYFS),
];

/// Returns the kind of the file system of `file`.
///
/// # Errors
/// Those of fstatfs(2).
pub fn kind(file: impl AsFd) -> io::Result<u64> {
    Ok(nix::sys::statfs::fstatfs(file)?.filesystem_type().0 as u64)
}

/// Whether only this kernel changes file systems of this kind.
pub fn is_local(kind: u64) -> bool {
    local_name(kind).is_some()
}

/// Returns a name of such a kind.
pub fn local_name(kind: u64) -> Option<&'static str> {
    LOCAL
        .iter()
        .find(|(_, local)| *local == kind)
        .map(|(name, _)| *name)
}

/// The same by the name of the kind.
pub fn is_local_name(name: &str) -> bool {
    LOCAL.iter().any(|(local, _)| *local == name)
}
