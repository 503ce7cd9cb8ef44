//! Finding home's own changes: by inotify while jobs run, and by a stat of all that jobs have used before each one starts.

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};

use foldhash::{HashMap, HashSet};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use replica::{Name, NodeId, Place};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Result;

use super::{Mirror, by_proc, is_of_container};

/// Part of the user's limit of watches that is taken. Editors need theirs, too.
const WATCHES_PART: usize = 2;

pub(super) struct Watches {
    /// `None`: the user has used up the instances. Then home's changes are only found when a job starts.
    inotify: Option<OwnedFd>,
    /// Reports that a file system has been mounted or unmounted, proc_pid_mounts(5).
    mounts: Option<File>,
    /// A directory that is mounted twice has one watch.
    directories: HashMap<i32, Vec<NodeId>>,
    directories_max: usize,
    /// Directories whose changes inotify does not report, or not all of them.
    untrusted: HashSet<NodeId>,
    /// Files that are validated by a stat: inotify misses writes through mappings, and by names in other directories.
    pub(super) audited: HashSet<NodeId>,
}

impl Watches {
    pub(super) fn new() -> Watches {
        let limit = sys::proc_text::read("/proc/sys/fs/inotify/max_user_watches").ok();
        Watches {
            inotify: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok(),
            mounts: File::open("/proc/self/mounts").ok(),
            directories: HashMap::default(),
            directories_max: limit
                .and_then(|limit| limit.trim().parse().ok())
                .unwrap_or(8192)
                / WATCHES_PART,
            untrusted: HashSet::default(),
            audited: HashSet::default(),
        }
    }

    /// Whether directories that nobody has asked for may be watched.
    pub(super) fn has_room(&self) -> bool {
        self.inotify.is_some() && self.directories.len() < self.directories_max / 2
    }

    fn have_mounts_changed(&self) -> bool {
        let mut polled = Vec::from_iter(
            self.mounts
                .iter()
                .map(|file| PollFd::new(file.as_fd(), PollFlags::POLLPRI)),
        );
        poll(&mut polled, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
    }
}

impl Mirror {
    /// Returns a descriptor that is readable when [`catch_up`](Self::catch_up) has work.
    pub(crate) fn events(&self) -> Option<OwnedFd> {
        self.watches.inotify.as_ref()?.try_clone().ok()
    }

    /// Records that jobs use these files.
    pub(crate) fn note_used(&mut self, used: &[NodeId]) {
        self.watches
            .audited
            .extend(used.iter().filter(|id| self.nodes.contains_key(id)));
        if self.grants.is_some() {
            used.iter().for_each(|id| self.note_unreadable(*id));
        }
    }

    pub(super) fn watch(&mut self, dir: NodeId) -> Result<()> {
        if self.listing(dir)?.watch.is_some() {
            return Ok(());
        }
        let (fd, mount) = (self.open_directory(dir)?, self.known(dir)?.identity.mount);
        if !self.mounts.contains_key(&mount) {
            self.describe_mount(dir)?;
        }
        let events = WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVE
            | WatchFlags::MODIFY
            | WatchFlags::ATTRIB
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::EXCL_UNLINK;
        let watches = &mut self.watches;
        let inotify = watches
            .inotify
            .as_ref()
            .filter(|_| watches.directories.len() < watches.directories_max);
        let watch =
            inotify.and_then(|inotify| inotify::add_watch(inotify, by_proc(&fd), events).ok());
        if let Some(watch) = watch {
            watches.directories.entry(watch).or_default().push(dir);
        }
        match watch.is_some()
            && self
                .mounts
                .get(&mount)
                .is_some_and(|(_, is_local)| *is_local)
        {
            true => watches.untrusted.remove(&dir),
            false => watches.untrusted.insert(dir),
        };
        self.listing_mut(dir)?.watch = watch;
        Ok(())
    }

    pub(super) fn unwatch(&mut self, dir: NodeId) {
        self.watches.untrusted.remove(&dir);
        let Some(watch) = self
            .listing_mut(dir)
            .ok()
            .and_then(|listing| listing.watch.take())
        else {
            return;
        };
        let dirs = self.watches.directories.entry(watch).or_default();
        dirs.retain(|other| *other != dir);
        if let Some(inotify) = self.watches.inotify.as_ref().filter(|_| dirs.is_empty()) {
            self.watches.directories.remove(&watch);
            // EINVAL: the kernel has removed it with its directory.
            let _ = inotify::remove_watch(inotify, watch);
        }
    }

    /// Tells the replica of all changes that inotify has reported.
    pub(crate) fn catch_up(&mut self) {
        let (mut places, mut dirs) = (Vec::new(), HashSet::default());
        let mut has_missed = self.watches.have_mounts_changed();
        if let Some(inotify) = &self.watches.inotify {
            let mut room = [std::mem::MaybeUninit::uninit(); 8192];
            let (mut events, mut seen) =
                (inotify::Reader::new(inotify, &mut room), HashSet::default());
            // A writer that never pauses must not keep this loop going: the kernel's queue has fewer events.
            for _ in 0..1 << 20 {
                let Ok(event) = events.next() else { break };
                has_missed |= event.events().contains(ReadFlags::QUEUE_OVERFLOW);
                let name = event
                    .file_name()
                    .and_then(|name| Name::new(name.to_bytes()));
                for dir in self
                    .watches
                    .directories
                    .get(&event.wd())
                    .into_iter()
                    .flatten()
                    .copied()
                {
                    dirs.insert(dir);
                    let place = name.clone().map(|name| Place { dir, name });
                    places.extend(place.filter(|place| seen.insert(place.clone())));
                }
            }
        }
        if has_missed {
            return self.relist(Vec::from_iter(
                self.watches
                    .directories
                    .values()
                    .flatten()
                    .chain(&self.watches.untrusted)
                    .copied(),
            ));
        }
        places.retain(|place| self.entry(place).is_some());
        // A directory that has been renamed is found again by a later event. The directories of the rest are gone.
        let mut before = usize::MAX;
        while places.len() < std::mem::replace(&mut before, places.len()) {
            places.retain(|place| self.observe(place).is_err());
        }
        dirs.into_iter().for_each(|dir| _ = self.restat(dir));
    }

    /// Tells the replica all that has changed. `is_lone`: no job is running.
    pub(crate) fn validate(&mut self, is_lone: bool) {
        self.catch_up();
        self.relist(Vec::from_iter(self.watches.untrusted.iter().copied()));
        let with_parent = |id: &NodeId| Some((self.nodes.get(id)?.names.last()?.dir, *id));
        let mut audited = Vec::from_iter(self.watches.audited.iter().filter_map(with_parent));
        audited.sort_unstable();
        // An error has been told as a change of the file or of a directory above it, or the job meets it again.
        audited.into_iter().for_each(|(_, id)| _ = self.restat(id));
        for (mount, (dir, _)) in self.mounts.clone() {
            if self.describe_mount(dir).is_err() {
                self.mounts.remove(&mount);
            }
        }
        if is_lone {
            self.withdraw_failures();
        }
    }

    /// Compares all that the replica knows of these directories.
    fn relist(&mut self, mut dirs: Vec<NodeId>) {
        dirs.sort_unstable();
        for dir in dirs {
            let Ok(listing) = self.listing(dir) else {
                continue;
            };
            let (is_complete, mut names) = (
                listing.is_complete,
                HashSet::from_iter(listing.entries.keys().cloned()),
            );
            if is_complete && let Ok(Some(present)) = self.read_names(dir, usize::MAX) {
                names.extend(present);
            }
            let places = names.into_iter().map(|name| Place { dir, name });
            places
                .filter(|place| !is_of_container(place))
                .for_each(|place| _ = self.observe(&place));
            let _ = self.restat(dir);
        }
    }
}
