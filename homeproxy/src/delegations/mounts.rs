//! The mounts whose files can be delegated: proc_pid_mountinfo(5).

use std::collections::{HashMap, HashSet};
use std::ffi::{CStr, CString, OsStr};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sys::file_systems::Class;
use sys::proc_text::mountinfo;

use super::files::attrs_at;
use crate::file_facts::writers;

/// Longest time for which a search for writers on overlayfs is used.
const SEARCH_TERM: Duration = Duration::from_secs(1);
/// Files that guests open on a mount before the job may keep it busy. One that is hardly used can be unmounted at once.
const OPENS_BEFORE_BUSY: u32 = 16;

#[derive(Clone, Copy)]
pub(crate) struct Mount {
    pub(super) may_execute: bool,
    pub(super) follows_links: bool,
    /// A lease misses [some writers](writers::has_hidden_writer) there.
    pub(super) is_overlay: bool,
}

#[derive(Default)]
pub(crate) struct Mounts {
    /// Those that have been looked up; `None` for one whose files are not delegated.
    known: HashMap<u64, Option<Mount>>,
    /// Mounts that are busy anyway, so that files may stay open there after guests have closed them.
    busy: HashSet<u64>,
    /// How many files guests have opened, by mount.
    opens: HashMap<u64, u32>,
    newly_busy: Vec<u64>,
    /// The mount points in their order, and whether each has a local file system; empty: they have to be read.
    points: Vec<(PathBuf, bool)>,
    /// The time of the last search for writable mappings, and the inodes that it has found.
    written: Option<(Instant, HashSet<u64>)>,
}

fn delegable(mount: &mountinfo::Mount) -> Option<Mount> {
    let (kind, options) = (mount.kind.as_str(), &mount.options);
    let lacks = |option| options.split(',').all(|given| given != option);
    Class::named(kind).is_local().then(|| Mount {
        may_execute: lacks("noexec"),
        follows_links: lacks("nosymfollow"),
        is_overlay: kind == "overlay",
    })
}

impl Mounts {
    /// Returns a mount whose files can be delegated.
    pub(crate) fn get(&mut self, id: u64) -> Option<Mount> {
        if self.known.is_empty() {
            let home = std::env::var_os("HOME").and_then(|home| CString::new(home.into_vec()).ok());
            let home = home.filter(|home| self.is_local(home));
            let usual = [c"/", c"/usr", c"/tmp"].into_iter().chain(home.as_deref());
            self.busy
                .extend(usual.filter_map(attrs_at).map(|attrs| attrs.mount()));
        }
        *self.known.entry(id).or_insert_with(|| {
            mountinfo::own()
                .iter()
                .find(|mount| mount.id == id)
                .and_then(delegable)
        })
    }

    /// Whether `path` is on a local file system. Any other could wait for a server under the lock of all delegations.
    pub(super) fn is_local(&mut self, path: &CStr) -> bool {
        if self.points.is_empty() {
            let point = |of: mountinfo::Mount| (of.point, Class::named(&of.kind).is_local());
            self.points.extend(mountinfo::own().into_iter().map(point));
        }
        let path = Path::new(OsStr::from_bytes(path.to_bytes()));
        let above = self
            .points
            .iter()
            .filter(|(point, _)| path.starts_with(point));
        // Of equal ones the last is taken, which hides the others.
        let nearest = above.max_by_key(|(point, _)| point.as_os_str().len());
        nearest.is_none_or(|(_, is_local)| *is_local)
    }

    pub(super) fn invalidate(&mut self) {
        self.known.clear();
        self.opens.clear();
        self.points.clear();
    }

    /// Records that the job keeps a mount busy.
    pub(crate) fn set_busy(&mut self, id: u64) {
        self.busy.insert(id);
    }

    /// Records that a guest opens a file on a mount.
    pub(crate) fn count_open(&mut self, id: u64) {
        let count = self.opens.entry(id).or_default();
        *count = count.saturating_add(1);
        if *count == OPENS_BEFORE_BUSY && self.busy.insert(id) {
            self.newly_busy.push(id);
        }
    }

    /// Returns the mounts that have become busy by such opens since the last call.
    pub(super) fn take_newly_busy(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.newly_busy)
    }

    pub(crate) fn is_busy(&self, id: u64) -> bool {
        self.busy.contains(&id)
    }

    /// Whether somebody may write `inode` through a mapping, though no lease shows it. The file has changed `age` ago.
    pub(super) fn has_hidden_writer(&mut self, inode: u64, age: Duration) -> bool {
        self.written
            .take_if(|(at, _)| at.elapsed() > SEARCH_TERM.min(age));
        self.written
            .get_or_insert_with(|| (Instant::now(), writers::mapped_for_writing().collect()))
            .1
            .contains(&inode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_that_can_be_cached_are_known() {
        let found = |line| {
            mountinfo::parse(line)
                .find_map(|mount| delegable(&mount))
                .map(|mount| (mount.may_execute, mount.is_overlay))
        };
        assert_eq!(
            found("36 35 8:1 / /a\\040b rw,noexec shared:1 - ext4 /dev/sda1 rw"),
            Some((false, false))
        );
        assert!(found("9 1 0:7 / /data rw - autofs map rw,direct").is_none());
        assert_eq!(
            found("7 1 0:5 / / rw - overlay none rw,noexec"),
            Some((true, true))
        );
        assert_eq!(found("8 1 0:6 / /ext4 rw - nfs4 ext4:/ rw"), None);
    }
}
