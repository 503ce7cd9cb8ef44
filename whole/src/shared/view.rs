//! A process's view of the file systems. A deputy serves only jobs that have its own.

use std::fs::File;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use serde::{Deserialize, Serialize};

/// Directories of the root that a container has for itself.
pub(crate) const OWN_DIRECTORIES: [&str; 3] = ["proc", "sys", "dev"];
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct View {
    /// The inode number of the mount namespace.
    namespace: Option<u64>,
    /// A digest of what is mounted where, and how.
    mounts: [u8; 32],
    /// The device of its `/dev/shm`. `None`: any will do.
    shared_memory: Option<u64>,
}

/// The one directory of home's `/dev` that a job has.
pub(crate) const SHARED_MEMORY: &str = "/dev/shm";

/// Opens this process's `/dev/shm` with `O_PATH`, unless that is a link to elsewhere.
pub(crate) fn open_shared_memory() -> Option<File> {
    let flags = libc::O_PATH | libc::O_DIRECTORY | libc::O_NOFOLLOW;
    File::options()
        .read(true)
        .custom_flags(flags)
        .open(SHARED_MEMORY)
        .ok()
}

/// Returns the device of such a `directory`.
pub(crate) fn device_of(directory: &File) -> Option<u64> {
    directory.metadata().ok().map(|meta| meta.dev())
}

/// Whether a path is below one of the directories that a container has for itself.
pub(crate) fn is_of_container(path: &Path) -> bool {
    let is_below = |own: &&str| path.starts_with(Path::new("/").join(own));
    OWN_DIRECTORIES.iter().any(is_below) && !path.starts_with(SHARED_MEMORY)
}

fn digest(mountinfo: &str) -> [u8; 32] {
    // Device, root, mount point and options. The ids before them differ between namespaces, proc_pid_mountinfo(5).
    let mounts = mountinfo
        .lines()
        .map(|line| Vec::from_iter(line.split(' ').skip(2).take(4)));
    // Each job brings its `/dev/shm` along.
    let counts = |point: &str| !is_of_container(point.as_ref()) && point != SHARED_MEMORY;
    let mut mounts = Vec::from_iter(mounts.filter(|fields| fields.len() == 4 && counts(fields[2])));
    // Mounts at one point keep their order.
    mounts.sort_by_key(|fields| fields[2]);
    blake3::hash(mounts.concat().join(" ").as_bytes()).into()
}

impl View {
    /// Returns that of this process, with the device of its `shared_memory`.
    pub(crate) fn own(shared_memory: Option<u64>) -> View {
        let mountinfo = sys::proc_text::bytes("/proc/self/mountinfo").unwrap_or_default();
        View {
            namespace: std::fs::metadata("/proc/self/ns/mnt")
                .ok()
                .map(|meta| meta.ino()),
            mounts: digest(&String::from_utf8_lossy(&mountinfo)),
            shared_memory,
        }
    }

    pub(crate) fn is_like(&self, other: &View) -> bool {
        let has_same_mounts = self.namespace.is_some() && self.namespace == other.namespace
            || self.mounts == other.mounts;
        has_same_mounts
            && self
                .shared_memory
                .zip(other.shared_memory)
                .is_none_or(|(own, its)| own == its)
    }
}

#[test]
fn a_copy_of_a_namespace_has_the_same_mounts_until_one_of_home_changes() {
    let first = digest(
        "20 1 8:1 / / rw shared:1 - ext4 /dev/a rw\n21 20 0:30 / /dev/shm rw - tmpfs none rw\n",
    );
    assert_eq!(
        first,
        digest("71 70 0:44 / /dev/shm rw - tmpfs none rw\n70 9 8:1 / / rw - ext4 /dev/a rw\n")
    );
    assert_ne!(first, digest("70 9 8:1 / / ro - ext4 /dev/a rw\n"));
    assert_ne!(
        first,
        digest("70 9 8:1 / / rw - ext4 /dev/a rw\n71 70 0:44 / /tmp rw - tmpfs none rw\n")
    );
}
