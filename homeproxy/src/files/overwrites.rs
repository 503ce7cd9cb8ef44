//! Notices that a mapped file is overwritten where no lease holds the writer back: on the files of other users, and on
//! network file systems.
//!
//! inotify reports a write at home before the writer's call returns. The times of a file tell of the others, and are
//! compared once in a while. They alone serve for libraries and the system's files, which every job maps, and which are
//! replaced and not overwritten: instances of inotify are scarce.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node::watches::{Events, Watch, Watcher};
use sys::thread::lock;

/// Interval at which the times are compared.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
const SYSTEM_DIRECTORIES: [&str; 2] = ["/usr", "/etc"];

/// Length of a file, and time of its last write.
pub(super) type Stamp = (u64, i64, i64);

pub(super) fn stamp(file: &File) -> Option<Stamp> {
    let meta = file.metadata().ok()?;
    Some((meta.len(), meta.mtime(), meta.mtime_nsec()))
}

pub(super) fn is_library(file: &File) -> bool {
    let mut magic = [0; 4];
    file.read_exact_at(&mut magic, 0).is_ok() && magic == *b"\x7fELF"
}

/// The watches of one job.
#[derive(Default)]
pub(super) struct Watches {
    watcher: OnceLock<Watcher>,
    /// Number of users of each watch.
    users: Mutex<HashMap<Watch, usize>>,
}

/// A file whose changes are noticed, as long as this lives.
pub(super) struct Watched {
    pub(super) stamp: Option<Stamp>,
    watch: Option<(Arc<Watches>, Watch)>,
}

/// The files that have been written; `None`: any may have been.
pub(super) struct Written(Option<Vec<Watch>>);

impl Watches {
    /// Begins to watch `file`. `is_leased`: only other machines write it unseen.
    /// `None`: the user has no instance or watch left for it.
    pub(super) fn add(self: &Arc<Self>, file: &File, is_leased: bool) -> Option<Watched> {
        let link = format!("/proc/self/fd/{}", file.as_raw_fd());
        let path = fs::read_link(&link).ok()?;
        let is_lasting = SYSTEM_DIRECTORIES.iter().any(|of| path.starts_with(of));
        let watch = match is_leased || is_lasting || is_library(file) {
            true => None,
            false => Some((Arc::clone(self), self.watch(&link)?)),
        };
        let stamp = stamp(file);
        Some(Watched { stamp, watch })
    }

    fn watch(&self, link: &str) -> Option<Watch> {
        let mut users = lock(&self.users);
        if self.watcher.get().is_none() {
            let made = Watcher::new().ok()?;
            self.watcher.get_or_init(|| made);
        }
        let watcher = self.watcher.get().filter(|of| users.len() < of.share)?;
        // A write through a mapping shows only when its file is closed.
        let watch = watcher.add(link, Events::IN_MODIFY | Events::IN_CLOSE_WRITE)?;
        *users.entry(watch).or_default() += 1;
        Some(watch)
    }

    pub(super) fn has_any(&self) -> bool {
        self.watcher.get().is_some()
    }

    /// Waits until there may be reports.
    pub(super) fn wait(&self) {
        let mut readable = [PollFd::new(self.watcher.wait().as_fd(), PollFlags::POLLIN)];
        // EINTR: the caller finds nothing, and waits again.
        let _ = poll(&mut readable, PollTimeout::NONE);
    }

    /// Takes the kernel's reports, if it has any.
    pub(super) fn take(&self) -> Option<Written> {
        let events = Vec::from_iter(self.watcher.get()?.read());
        let is_whole = !(events.iter()).any(|of| of.mask.contains(Events::IN_Q_OVERFLOW));
        let writes = events.iter().filter(|of| of.mask != Events::IN_IGNORED);
        let watches = Vec::from_iter(writes.map(|event| event.wd));
        (!watches.is_empty()).then(|| Written(is_whole.then_some(watches)))
    }
}

impl Written {
    pub(super) fn has(&self, file: &Watched) -> bool {
        let watch = file.watch.as_ref().map(|(_, watch)| watch);
        watch.is_some_and(|watch| self.0.as_ref().is_none_or(|all| all.contains(watch)))
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        let Some((watches, watch)) = &self.watch else {
            return;
        };
        let mut users = lock(&watches.users);
        match users.remove(watch) {
            Some(count @ 2..) => _ = users.insert(*watch, count - 1),
            _ => watches
                .watcher
                .get()
                .into_iter()
                .for_each(|of| of.remove(*watch)),
        }
    }
}
