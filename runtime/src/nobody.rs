//! A runtime that root's daemon starts becomes nobody before it reads anything from home.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::PathBuf;

use protocol::messages::supervisor_setup::Storage;
use sys::confinement::NOBODY;
use sys::limits::{self, KINDS, Limit, UNLIMITED};
use sys::process::Ids;

/// Uid and gid of bodies where the runtime is started by root.
pub(crate) const IDS: Ids = Ids {
    uid: NOBODY,
    gid: NOBODY,
};

/// Changes to nobody, and keeps the capabilities: namespaces are to belong to that user, who may not be allowed to make any.
/// Returns the descriptors by which `storage` names its directories from now on.
pub(crate) fn change_user(storage: &mut Storage) -> io::Result<[Option<File>; 2]> {
    // Probe the kernel before the change: afterwards this process is not dumpable, so that other processes of nobody cannot
    // read its secrets, and its own pagemap and mem belong to root, proc_pid(5). Both results are cached.
    sys::page_map::known();
    sys::vm::shows_protected();
    for resource in 0..KINDS {
        // Guests bring their own limits. EPERM: root in a container.
        let soft = limits::get(0, resource)?.soft;
        let _ = limits::set(
            0,
            resource,
            Limit {
                soft,
                hard: UNLIMITED,
            },
        );
    }
    let partition = storage.directory.take().and_then(hand_over);
    let unsent = storage.unsent.clone().and_then(hand_over);
    let path = |open: &File| format!("/proc/self/fd/{}/.", open.as_raw_fd()).into();
    storage.directory = partition.as_ref().map(path);
    // After a failure it stays a path that cannot be used: `None` would name a directory that all homes share.
    storage.unsent = unsent.as_ref().map(path).or(storage.unsent.take());
    sys::privileges::change_user(IDS).map(|()| [partition, unsent])
}

/// Gives a partition of the cache, or of the unsent changes, to nobody. The directory above stays root's, so no other
/// process of that user gets there.
fn hand_over(partition: PathBuf) -> Option<File> {
    node::cache::private_directory(partition.parent()?.to_owned())?;
    if !fs::symlink_metadata(&partition).is_ok_and(|found| found.uid() == NOBODY) {
        let partition = node::cache::private_directory(partition.clone())?;
        // Earlier releases have left files of root there.
        let entries = fs::read_dir(&partition)
            .ok()?
            .flatten()
            .map(|entry| entry.path());
        entries
            .chain([partition])
            .for_each(|path| _ = lchown(path, Some(NOBODY), Some(NOBODY)));
    }
    File::open(partition).ok()
}
