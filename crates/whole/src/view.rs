//! A process's view of the file systems. A deputy serves only jobs that have its own.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::mirror::OWN_DIRECTORIES;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct View {
    /// The inode number of the mount namespace.
    namespace: Option<u64>,
    /// A digest of what is mounted where, and how.
    mounts: [u8; 32],
}

/// Whether a path is below one of the directories that a container has for itself.
pub(crate) fn is_of_container(path: &Path) -> bool {
    OWN_DIRECTORIES
        .iter()
        .any(|own| path.starts_with(Path::new("/").join(own)))
}

fn digest(mountinfo: &str) -> [u8; 32] {
    // Device, root, mount point and options. The ids before them differ between namespaces, proc_pid_mountinfo(5).
    let mounts = mountinfo
        .lines()
        .map(|line| Vec::from_iter(line.split(' ').skip(2).take(4)));
    let mut mounts = Vec::from_iter(
        mounts.filter(|fields| fields.len() == 4 && !is_of_container(fields[2].as_ref())),
    );
    // Mounts at one point keep their order.
    mounts.sort_by_key(|fields| fields[2]);
    blake3::hash(mounts.concat().join(" ").as_bytes()).into()
}

impl View {
    pub(crate) fn own() -> View {
        let mountinfo = sys::proc_text::bytes("/proc/self/mountinfo").unwrap_or_default();
        View {
            namespace: std::fs::metadata("/proc/self/ns/mnt")
                .ok()
                .map(|meta| meta.ino()),
            mounts: digest(&String::from_utf8_lossy(&mountinfo)),
        }
    }

    pub(crate) fn is_like(&self, other: &View) -> bool {
        self.namespace.is_some() && self.namespace == other.namespace || self.mounts == other.mounts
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
