//! Finding home's own changes. inotify reports most. The others are found by a stat: before a job starts, before input
//! crosses, and now and then.

use std::os::fd::{AsFd, OwnedFd};

use foldhash::{HashMap, HashSet};
use node::watches::{Events, Watch, Watcher};
use replica::{Kind, Name, NodeId, Place};
use rustix::io::Result;

use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::serving::scans::read_names;
use crate::shared::by_proc;

const OF_FILES: Events = Events::IN_MODIFY
    .union(Events::IN_ATTRIB)
    .union(Events::IN_CLOSE_WRITE);
const OF_DIRECTORIES: Events = OF_FILES
    .union(Events::IN_CREATE)
    .union(Events::IN_DELETE)
    .union(Events::IN_MOVE)
    .union(Events::from_bits_retain(libc::IN_EXCL_UNLINK));

pub(crate) struct Watches {
    /// `None`: the user has used up the instances.
    inotify: Option<Watcher>,
    /// A file that is mounted twice has one watch.
    watched: HashMap<Watch, Vec<NodeId>>,
    /// The watches that directories have, and most that they get. Other files get half as many.
    directories: usize,
    directories_max: usize,
    /// Directories without a watch, and those that another machine can change.
    unwatched: HashSet<NodeId>,
    remote: HashSet<NodeId>,
    /// The files that jobs have used, that the user may write, and that have no watch of their own.
    exposed: HashSet<NodeId>,
}

/// What inotify has reported.
#[derive(Default)]
struct Reports {
    places: Vec<Place>,
    files: HashSet<NodeId>,
    /// All that has happened to each of those names.
    masks: HashMap<Place, Events>,
    unmounted: HashSet<NodeId>,
    has_overflown: bool,
}

/// Returns ids in the order in which they have been given out. The files of one directory are then side by side, so it
/// is opened once.
fn sorted<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> Vec<NodeId> {
    let mut ids = Vec::from_iter(ids.into_iter().copied());
    ids.sort_unstable();
    ids
}

impl Watches {
    pub(crate) fn new() -> Watches {
        let inotify = Watcher::new().ok();
        Watches {
            directories_max: inotify.as_ref().map_or(0, |watcher| watcher.share),
            inotify,
            watched: HashMap::default(),
            directories: 0,
            unwatched: HashSet::default(),
            remote: HashSet::default(),
            exposed: HashSet::default(),
        }
    }

    /// Whether directories that nobody has asked for may be watched.
    pub(crate) fn has_room(&self) -> bool {
        self.directories < self.directories_max / 2 && self.unwatched.len() < self.directories
    }

    fn has_room_for_file(&self) -> bool {
        self.watched.len().saturating_sub(self.directories) < self.directories_max / 2
    }

    pub(crate) fn forget(&mut self, id: NodeId) {
        self.exposed.remove(&id);
    }

    fn add(&mut self, id: NodeId, file: &OwnedFd, events: Events) -> Option<Watch> {
        let watch = self.inotify.as_ref()?.add(&by_proc(file), events)?;
        self.watched.entry(watch).or_default().push(id);
        Some(watch)
    }

    fn read(&self) -> Reports {
        let mut all = Reports::default();
        for event in self.inotify.iter().flat_map(Watcher::read) {
            all.has_overflown |= event.mask.contains(Events::IN_Q_OVERFLOW);
            let name = event
                .name
                .and_then(|name| Name::new(name.as_encoded_bytes()));
            for id in self.watched.get(&event.wd).into_iter().flatten().copied() {
                all.files.insert(id);
                all.unmounted
                    .extend(event.mask.contains(Events::IN_UNMOUNT).then_some(id));
                if let Some(name) = name.clone() {
                    let mask =
                        all.masks
                            .entry(Place { dir: id, name })
                            .or_insert_with_key(|place| {
                                all.places.push(place.clone());
                                Events::empty()
                            });
                    *mask |= event.mask;
                }
            }
        }
        all
    }
}

impl Mirror {
    /// Returns a descriptor that is readable when [`catch_up`](Self::catch_up) has work.
    pub(crate) fn events(&self) -> Option<OwnedFd> {
        self.watches
            .inotify
            .as_ref()?
            .as_fd()
            .try_clone_to_owned()
            .ok()
    }

    /// Records that jobs use these files.
    pub(crate) fn note_used(&mut self, used: &[NodeId]) {
        used.iter().for_each(|id| self.audit(*id));
        if self.grants.is_some() {
            used.iter().for_each(|id| self.note_unreadable(*id));
        }
    }

    pub(crate) fn audit(&mut self, id: NodeId) {
        if let Some(known) = self.nodes.get(&id) {
            self.audits.add(id);
            let is_exposed =
                known.identity.kind == Kind::File && known.is_writable && known.watch.is_none();
            self.watches.exposed.extend(is_exposed.then_some(id));
        }
    }

    pub(crate) fn watch(&mut self, dir: NodeId) -> Result<()> {
        if self.listing(dir).and(self.known(dir))?.watch.is_some() || self.devices == Some(dir) {
            return Ok(());
        }
        self.touch(dir)?;
        let (fd, is_local) = (self.open_directory(dir)?, self.mount_of(dir)?.is_local);
        let watches = &mut self.watches;
        let has_room = watches.directories < watches.directories_max;
        let watch = has_room
            .then(|| watches.add(dir, &fd, OF_DIRECTORIES))
            .flatten();
        watches.directories += usize::from(watch.is_some());
        watches.remote.extend((!is_local).then_some(dir));
        match watch {
            Some(_) => watches.unwatched.remove(&dir),
            None => watches.unwatched.insert(dir),
        };
        self.known_mut(dir)?.watch = watch;
        Ok(())
    }

    pub(crate) fn unwatch(&mut self, id: NodeId) {
        self.outdate_scans(id);
        self.watches.unwatched.remove(&id);
        self.watches.remote.remove(&id);
        self.watches.exposed.remove(&id);
        let Some(known) = self.nodes.get_mut(&id) else {
            return;
        };
        let Some(watch) = known.watch.take() else {
            return;
        };
        self.watches.directories -= usize::from(known.listing.is_some());
        let ids = self.watches.watched.entry(watch).or_default();
        ids.retain(|other| *other != id);
        if let Some(inotify) = self.watches.inotify.as_ref().filter(|_| ids.is_empty()) {
            self.watches.watched.remove(&watch);
            inotify.remove(watch);
        }
    }

    /// Tells the replica of all changes that inotify has reported.
    pub(crate) fn catch_up(&mut self) {
        let Reports {
            mut places,
            files,
            masks,
            unmounted,
            has_overflown,
        } = self.watches.read();
        files.iter().for_each(|id| self.outdate_scans(*id));
        let closed_here = std::mem::take(&mut self.unfinished.closed);
        for mount in Vec::from_iter(
            unmounted
                .iter()
                .filter_map(|id| Some(self.nodes.get(id)?.identity.mount)),
        ) {
            self.mounts.note_unmounted(mount);
        }
        if self.mounts.take_change() || has_overflown {
            let watched = self.watches.watched.values().flatten();
            self.relist(Vec::from_iter(
                watched.chain(&self.watches.unwatched).copied(),
            ));
            return self.announce_mounts();
        }
        places.retain(|place| self.entry(place).is_some());
        // A directory that has been renamed is found again by a later event. The directories of the rest are gone.
        let mut before = usize::MAX;
        while places.len() < std::mem::replace(&mut before, places.len()) {
            places.retain(|place| self.observe(place).is_err());
        }
        files.into_iter().for_each(|id| _ = self.restat(id));
        let closed = masks
            .iter()
            .filter(|(_, mask)| mask.contains(Events::IN_CLOSE_WRITE));
        let closed = Vec::from_iter(closed.filter_map(|(place, _)| self.entry(place)?));
        self.findings.masks.extend(masks);
        for id in closed.into_iter().filter(|id| !closed_here.contains(id)) {
            self.find_closed(id);
            // The stamp need not show what that process has written: it may be taken for the job's write.
            if self.unfinished.has_writer(id) || self.doubts.contains_key(&id) {
                let _ = self.renew(id);
            }
        }
    }

    /// Tells the replica of all that a process at home can have changed. Call it before that process's input crosses.
    pub(crate) fn catch_up_fully(&mut self) {
        self.catch_up();
        self.relist(Vec::from_iter(self.watches.unwatched.iter().copied()));
        for id in sorted(&self.watches.exposed) {
            self.check_exposed(id);
        }
        self.resolve_doubts(|doubt| doubt.has_writer);
    }

    /// Stats a file, and gives it a watch of its own if there is room.
    fn check_exposed(&mut self, id: NodeId) {
        // Before the stat: otherwise a change in between would be missed.
        let file = self
            .watches
            .has_room_for_file()
            .then(|| self.locate(id).ok())
            .flatten();
        let watch = file.and_then(|file| self.watches.add(id, &file, OF_FILES));
        if watch.is_some() && self.known_mut(id).map(|known| known.watch = watch).is_ok() {
            self.watches.exposed.remove(&id);
        }
        // An error has been told as a change of the file or of a directory above it, or the job meets it again.
        let _ = self.restat(id);
    }

    /// Begins to look for all changes that inotify misses, also those of other machines. Returns the files to
    /// [`patrol`](Self::patrol).
    pub(crate) fn begin_patrol(&mut self) -> Vec<NodeId> {
        self.readers.expire();
        self.resolve_doubts(|doubt| doubt.has_writer);
        let Watches {
            unwatched,
            remote,
            exposed,
            ..
        } = &self.watches;
        sorted(unwatched.union(remote).chain(exposed))
    }

    /// Tells the replica what has changed of one of those files.
    pub(crate) fn patrol(&mut self, id: NodeId) {
        if self.listing(id).is_ok() {
            self.relist(vec![id]);
        } else if self.watches.exposed.contains(&id) {
            self.check_exposed(id);
        }
    }

    /// Tells the replica all that has changed, or where that is [still to be checked](super::audits), for a job that
    /// works in `directory`. `is_lone`: no job is running.
    pub(crate) fn validate(&mut self, directory: &std::path::Path, is_lone: bool) {
        self.catch_up();
        self.relist(Vec::from_iter(
            self.watches.unwatched.union(&self.watches.remote).copied(),
        ));
        let directory = self.list_along(directory);
        self.begin_checks(directory);
        self.resolve_doubts(|_| true);
        self.describe_mounts();
        if is_lone {
            self.withdraw_failures(&Default::default());
        }
    }

    /// Compares all that the replica knows of these files, and of the entries of the directories among them.
    pub(crate) fn relist(&mut self, mut ids: Vec<NodeId>) {
        ids.sort_unstable();
        for dir in ids {
            self.outdate_scans(dir);
            let known = self.listing(dir).map(|listing| {
                (
                    listing.is_complete,
                    listing.entries.keys().cloned().collect(),
                )
            });
            let (is_complete, mut names): (_, HashSet<_>) = known.unwrap_or_default();
            if is_complete
                && let Ok(Some(present)) = self
                    .open_listing(dir)
                    .and_then(|fd| read_names(fd, usize::MAX))
            {
                names.extend(present);
            }
            names
                .into_iter()
                .for_each(|name| _ = self.observe(&Place { dir, name }));
            let _ = self.restat(dir);
        }
    }
}
