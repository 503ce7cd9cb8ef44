//! Kinds of file systems: `f_type` of statfs(2). The C libraries lack some of them.

use std::io;
use std::os::fd::AsFd;

/// ext2, ext3 and ext4.
pub const EXT: u64 = 0xef53;
/// tmpfs.
pub const TMPFS: u64 = 0x0102_1994;
/// overlayfs.
pub const OVERLAYFS: u64 = 0x794c_7630;

/// What a kind of file system tells of changes. Every cache decides by this whether metadata can stand for content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Only this kernel changes it, and each write sets a time of change that no program can choose.
    Disk,
    /// Only this kernel changes it, but a write through a mapping need not leave a time.
    Memory,
    /// Only this kernel changes it. Its times are those of its layers.
    Overlay,
    /// Other machines change it, too, but its times of change are true.
    Network,
    /// It cannot be written. Images that were built alike have equal inode numbers and times.
    Image,
    /// Its time of change can be set, or is made up: FAT and FUSE, among others.
    Other,
}

/// Each kind with its name in proc_pid_mountinfo(5).
const KINDS: [(&str, u64, Class); 19] = [
    ("ext2", EXT, Class::Disk),
    ("ext3", EXT, Class::Disk),
    ("ext4", EXT, Class::Disk),
    ("xfs", 0x5846_5342, Class::Disk),
    ("btrfs", 0x9123_683e, Class::Disk),
    ("f2fs", 0xf2f5_2010, Class::Disk),
    ("zfs", 0x2fc1_2fc1, Class::Disk),
    ("bcachefs", 0xca45_1a4e, Class::Disk),
    ("tmpfs", TMPFS, Class::Memory),
    ("overlay", OVERLAYFS, Class::Overlay),
    ("nfs", 0x6969, Class::Network),
    ("nfs4", 0x6969, Class::Network),
    ("ceph", 0x00c3_6400, Class::Network),
    ("lustre", 0x0bd0_0bd0, Class::Network),
    ("gpfs", 0x4750_4653, Class::Network),
    ("beegfs", 0x1983_0326, Class::Network),
    ("squashfs", 0x7371_7368, Class::Image),
    ("erofs", 0xe0f5_e1e2, Class::Image),
    ("iso9660", 0x9660, Class::Image),
];

impl Class {
    /// Returns the class of a [`kind`].
    pub fn of(kind: u64) -> Class {
        let row = KINDS.iter().find(|(_, known, _)| *known == kind);
        row.map_or(Class::Other, |(.., class)| *class)
    }

    /// The same by the name of the kind.
    pub fn named(name: &str) -> Class {
        let row = KINDS.iter().find(|(known, ..)| *known == name);
        row.map_or(Class::Other, |(.., class)| *class)
    }

    /// Whether only this kernel changes it, so that leases and inotify report every change.
    pub fn is_local(self) -> bool {
        matches!(self, Class::Disk | Class::Memory | Class::Overlay)
    }

    /// Whether a change of content changes the times, too, once its pages are written back.
    pub fn has_true_times(self) -> bool {
        !matches!(self, Class::Memory | Class::Other)
    }
}

/// Returns the kind of the file system of `file`.
///
/// # Errors
/// Those of fstatfs(2).
pub fn kind(file: impl AsFd) -> io::Result<u64> {
    Ok(nix::sys::statfs::fstatfs(file)?.filesystem_type().0 as u64)
}

/// Whether only this kernel changes file systems of this kind.
pub fn is_local(kind: u64) -> bool {
    Class::of(kind).is_local()
}

#[test]
fn a_kind_has_one_class_by_name_and_by_number() {
    for (name, kind, class) in KINDS {
        assert_eq!((Class::named(name), Class::of(kind)), (class, class));
    }
    assert!(!Class::named("fuse.sshfs").has_true_times());
}
