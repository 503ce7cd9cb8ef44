//! Processes at home that watch files: inotify(7), fanotify(7).

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sys::proc_text::fdinfo::FdInfo;
use sys::proc_text::{links, processes};

/// IN_CLOSE_WRITE, and FAN_CLOSE_WRITE.
const CLOSE_WRITE: u64 = 8;

/// Returns another process that would hear that the file at `path` is closed. Those of other users cannot be checked without privilege.
///
/// Natively a mapping keeps its open file, so they hear of it when the mapping has gone. A host's mapping cannot do that.
pub(crate) fn of_close(path: &Path) -> Option<i32> {
    let watched = [Some(path), path.parent()].into_iter().flatten();
    let inodes = Vec::from_iter(watched.filter_map(|path| Some(fs::metadata(path).ok()?.ino())));
    let is_meant = |(inode, events)| inodes.contains(&inode) && events & CLOSE_WRITE != 0;
    processes().find(|pid| watches(*pid).into_iter().any(is_meant))
}

/// Returns the inodes that other processes watch.
pub(crate) fn watched_inodes() -> Vec<u64> {
    processes()
        .flat_map(watches)
        .map(|(inode, _)| inode)
        .collect()
}

/// Whether process `pid` has a descriptor for such events, and so is told of opens and reads.
pub(crate) fn is_watcher(pid: i32) -> bool {
    descriptors(pid).next().is_some()
}

/// Returns the descriptors of inotify and fanotify that process `pid` has.
fn descriptors(pid: i32) -> impl Iterator<Item = i32> {
    let is_watcher = |link: &str| matches!(link, "anon_inode:inotify" | "anon_inode:[fanotify]");
    links(pid).filter_map(move |(fd, link)| is_watcher(link.to_str()?).then_some(fd))
}

/// Returns inode and events of each watch of process `pid`. Its devices are not those of stat(2) on every file system.
fn watches(pid: i32) -> Vec<(u64, u64)> {
    // Home proxies watch for writers, and find them by other means as well.
    if sys::proc_text::read(format!("/proc/{pid}/comm"))
        .is_ok_and(|name| name == "homenode-homepr\n")
    {
        return Vec::new();
    }
    let all = descriptors(pid).filter_map(|fd| FdInfo::of(pid, fd).ok());
    all.flat_map(|info| info.watches()).collect()
}
