//! The mounts whose files can be delegated: proc_pid_mountinfo(5).

use std::collections::{HashMap, HashSet};
use std::ffi::CString;
use std::os::unix::ffi::OsStringExt;
use std::time::{Duration, Instant};

use super::files::attrs_at;
use crate::files::writers;

/// File systems that only this kernel changes, so that inotify reports every change.
const LOCAL: [&str; 10] = [
    "ext2", "ext3", "ext4", "xfs", "btrfs", "tmpfs", "f2fs", "zfs", "bcachefs", "overlay",
];
/// Longest time for which a search for writers on overlayfs is used.
const SEARCH_TERM: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Mount {
    pub(super) may_execute: bool,
    pub(super) follows_links: bool,
    /// A lease misses [some writers](writers::has_hidden_writer) there.
    pub(super) is_overlay: bool,
}

#[derive(Default)]
pub(super) struct Mounts {
    local: Option<HashMap<u64, Mount>>,
    /// Mounts that are busy anyway, so that files may stay open there after guests have closed them.
    busy: HashSet<u64>,
    /// When the inodes were listed that somebody may write through a mapping, and those.
    written: Option<(Instant, HashSet<u64>)>,
}

fn parse(line: &str) -> Option<(u64, Mount)> {
    let (own, system) = line.split_once(" - ")?;
    let kind = system
        .split(' ')
        .next()
        .filter(|kind| LOCAL.contains(kind))?;
    let mut fields = own.split(' ');
    let (id, options) = (fields.next()?.parse().ok()?, fields.nth(4)?);
    let lacks = |option| options.split(',').all(|given| given != option);
    Some((
        id,
        Mount {
            may_execute: lacks("noexec"),
            follows_links: lacks("nosymfollow"),
            is_overlay: kind == "overlay",
        },
    ))
}

impl Mounts {
    /// Returns a mount, if it is local.
    pub(super) fn get(&mut self, id: u64) -> Option<Mount> {
        if self.local.is_none() {
            let text = sys::proc_text::read("/proc/self/mountinfo").ok()?;
            self.local = Some(text.lines().filter_map(parse).collect());
            let home = std::env::var_os("HOME").and_then(|home| CString::new(home.into_vec()).ok());
            let usual = [c"/", c"/usr", c"/tmp"].into_iter().chain(home.as_deref());
            self.busy
                .extend(usual.filter_map(attrs_at).map(|attrs| attrs.mount()));
        }
        self.local.as_ref()?.get(&id).copied()
    }

    pub(super) fn have_changed(&mut self) {
        self.local = None;
    }

    /// Records that the job keeps a mount busy.
    pub(super) fn set_busy(&mut self, id: u64) {
        self.busy.insert(id);
    }

    pub(super) fn is_busy(&self, id: u64) -> bool {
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
    fn only_local_mounts_are_known() {
        let found = |line| parse(line).map(|(id, mount)| (id, mount.may_execute, mount.is_overlay));
        assert_eq!(
            found("36 35 8:1 / /a\\040b rw,noexec shared:1 - ext4 /dev/sda1 rw"),
            Some((36, false, false))
        );
        assert_eq!(
            found("7 1 0:5 / / rw - overlay none rw,noexec"),
            Some((7, true, true))
        );
        assert_eq!(found("8 1 0:6 / /ext4 rw - nfs4 ext4:/ rw"), None);
    }
}
