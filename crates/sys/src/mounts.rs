//! Telling one mounting from another. Device and inode numbers are used again, so the key of a cache needs that, too.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::LazyLock;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::fs::{AtFlags, StatxFlags};

/// `STATX_MNT_ID_UNIQUE`, since Linux 6.8.
const UNIQUE_ID: StatxFlags = StatxFlags::from_bits_retain(0x4000);
/// Neither a server nor an automounter is asked.
const QUIETLY: AtFlags = AtFlags::STATX_DONT_SYNC
    .union(AtFlags::NO_AUTOMOUNT)
    .union(AtFlags::SYMLINK_NOFOLLOW)
    .union(AtFlags::EMPTY_PATH);

/// Returns a number that differs for each mount of each boot, for the mount of `path` in `directory`. An empty path
/// means that descriptor's own file. `None`: the kernel has no such number.
pub fn lasting_id(directory: impl AsFd, path: &Path) -> Option<u64> {
    static BOOT: LazyLock<Option<u64>> = LazyLock::new(|| {
        let uuid = crate::proc_text::read("/proc/sys/kernel/random/boot_id").ok()?;
        let id = u128::from_str_radix(&uuid.trim().replace('-', ""), 16).ok()?;
        Some((id >> 64) as u64 ^ id as u64)
    });
    let found = rustix::fs::statx(directory, path, QUIETLY, UNIQUE_ID).ok()?;
    (found.stx_mask & UNIQUE_ID.bits() != 0).then_some((*BOOT)? ^ found.stx_mnt_id)
}

/// Returns the id in proc_pid_mountinfo(5) of the mount that `path` leads to.
pub fn id_at(path: &Path) -> Option<u64> {
    let found = rustix::fs::statx(rustix::fs::CWD, path, QUIETLY, StatxFlags::MNT_ID).ok()?;
    Some(found.stx_mnt_id)
}

/// Reports that a file system has been mounted or unmounted, proc_pid_mounts(5).
pub struct Table(File);

impl Table {
    /// Begins to watch this process's mounts.
    ///
    /// # Errors
    /// `/proc` is missing, or descriptors are short.
    pub fn open() -> std::io::Result<Table> {
        File::open("/proc/self/mounts").map(Table)
    }

    /// For poll(2), which takes the report.
    pub fn event(&self) -> PollFd<'_> {
        PollFd::new(self.0.as_fd(), PollFlags::POLLPRI)
    }

    /// Whether mounts may have changed since the last report.
    pub fn take_change(&self) -> bool {
        poll(&mut [self.event()], PollTimeout::ZERO) != Ok(0)
    }
}
