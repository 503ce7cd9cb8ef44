//! Notices changes of what cached paths depend on: entries of directories, files, and mounts.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::inotify::{AddWatchFlags as Events, InitFlags, Inotify, WatchDescriptor};

use crate::files::inotify_seats::{self, Seat};
use crate::files::writers;

/// Most jobs of one user that watch at a time, and most watches of each. The user's own programs need the rest of
/// fs.inotify.max_user_instances and max_user_watches.
const JOBS_MAX: usize = 16;
const WATCHES_MAX: usize = 4096;

const ENTRIES: Events = Events::IN_CREATE
    .union(Events::IN_DELETE)
    .union(Events::IN_MOVE);
/// Events that are mostly no change.
const READS: Events = Events::IN_OPEN
    .union(Events::IN_ACCESS)
    .union(Events::IN_CLOSE_NOWRITE)
    .union(Events::IN_ISDIR);

/// What an answer depends on.
#[derive(Clone, Copy)]
pub(super) enum Need<'a> {
    /// The rights of a directory, and its entry with this name.
    Entry(&'a OsStr),
    /// All entries of a directory.
    Entries,
    /// Owner and rights of anything.
    Rights,
    /// The times of a directory or a symbolic link.
    Times,
    /// All about a file.
    Content,
}

/// The watches of one generation.
pub(super) struct Watches {
    inotify: Inotify,
    mounts: File,
    /// Rung after a change, which a lane may have found before the [`Alarm`] did.
    bell: Arc<EventFd>,
    watched: HashMap<WatchDescriptor, Watched>,
    watches_max: usize,
    /// Paths that are known to be directories, and whose entries in their parents are watched.
    directories: HashSet<PathBuf>,
    /// Paths that have changed before: they would end one generation after another.
    restless: HashSet<PathBuf>,
    /// The thread that hears of broken leases.
    watcher: i32,
    /// Whether a read has changed the time of access of a cached file: more will.
    are_files_read: bool,
    _seat: Seat,
}

#[derive(Default)]
struct Watched {
    path: PathBuf,
    names: HashSet<OsString>,
    has_all_names: bool,
    /// The file itself, to find out whether somebody has opened it for writing.
    file: Option<Arc<File>>,
    /// The times that cached answers show.
    times: Option<Times>,
}

/// Time stamps of a file, in seconds and nanoseconds. Whatever sets one changes `changed`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Times {
    accessed: (i64, i64),
    modified: (i64, i64),
    changed: (i64, i64),
}

impl Times {
    fn of(path: &Path) -> Option<Times> {
        let meta = fs::symlink_metadata(path).ok()?;
        Some(Times {
            accessed: (meta.atime(), meta.atime_nsec()),
            modified: (meta.mtime(), meta.mtime_nsec()),
            changed: (meta.ctime(), meta.ctime_nsec()),
        })
    }

    /// Whether the next read changes the time of access: `relatime` in mount(8).
    fn await_read(self) -> bool {
        const DAY_SECONDS: i64 = 24 * 60 * 60;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64;
        self.accessed <= self.modified.max(self.changed) || self.accessed.0 <= now - DAY_SECONDS
    }
}

/// Wakes a thread when something may have changed.
pub(super) struct Alarm {
    inotify: OwnedFd,
    mounts: File,
    bell: Arc<EventFd>,
}

impl Alarm {
    pub(super) fn wait(&self, longest: Duration) {
        let mut all = [
            readable(&self.inotify),
            readable(&self.bell),
            PollFd::new(self.mounts.as_fd(), PollFlags::POLLPRI),
        ];
        // After an error the caller looks too early, which does no harm.
        let _ = poll(
            &mut all,
            PollTimeout::try_from(longest).unwrap_or(PollTimeout::MAX),
        );
        let _ = self.bell.read();
    }
}

fn readable(fd: &impl AsFd) -> PollFd<'_> {
    PollFd::new(fd.as_fd(), PollFlags::POLLIN)
}

/// Returns what stands for a path and those that change like it: where one object file is made anew, others follow.
fn kin(path: &Path) -> PathBuf {
    path.extension().map_or_else(
        || path.to_owned(),
        |ending| path.with_file_name("*").with_extension(ending),
    )
}

fn mounts() -> io::Result<File> {
    File::open("/proc/self/mountinfo")
}

impl Watches {
    pub(super) fn new(watcher: i32) -> io::Result<Watches> {
        let seat = inotify_seats::take("watches", JOBS_MAX)?;
        let allowed = fs::read_to_string("/proc/sys/fs/inotify/max_user_watches")?;
        Ok(Watches {
            inotify: Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?,
            mounts: mounts()?,
            bell: EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?.into(),
            watched: HashMap::new(),
            watches_max: WATCHES_MAX.min(allowed.trim().parse().unwrap_or(0) / (2 * JOBS_MAX)),
            directories: HashSet::new(),
            restless: HashSet::new(),
            watcher,
            are_files_read: false,
            _seat: seat,
        })
    }

    pub(super) fn alarm(&self) -> io::Result<Alarm> {
        Ok(Alarm {
            inotify: self.inotify.as_fd().try_clone_to_owned()?,
            mounts: mounts()?,
            bell: Arc::clone(&self.bell),
        })
    }

    /// Watches `path`, which has no symbolic link before its end. `None`: it cannot be watched, or is restless.
    pub(super) fn add(&mut self, path: &Path, need: Need<'_>) -> Option<WatchDescriptor> {
        // utimensat(2) reports a single time stamp as a read or a write. The ioctls of chattr(1) report nothing, but
        // their descriptor is closed.
        let times = Events::IN_ACCESS | Events::IN_MODIFY | Events::IN_CLOSE_NOWRITE;
        let (events, is_restless) = match need {
            Need::Entry(name) => (ENTRIES, self.restless.contains(&kin(&path.join(name)))),
            Need::Entries => (ENTRIES, self.restless.contains(&path.join("*"))),
            Need::Rights => (Events::empty(), false),
            Need::Times => (times, false),
            Need::Content => (times | Events::IN_CLOSE_WRITE | Events::IN_OPEN, false),
        };
        if is_restless
            || self.restless.contains(&kin(path))
            || self.watched.len() >= self.watches_max
        {
            return None;
        }
        let always = Events::IN_ATTRIB
            | Events::IN_MOVE_SELF
            | Events::IN_DONT_FOLLOW
            | Events::from_bits_retain(libc::IN_MASK_ADD);
        let number = self.inotify.add_watch(path, events | always).ok()?;
        let watched = self.watched.entry(number).or_default();
        path.clone_into(&mut watched.path);
        match need {
            Need::Entry(name) => drop(watched.names.insert(name.to_owned())),
            Need::Entries => watched.has_all_names = true,
            Need::Rights | Need::Times | Need::Content => {}
        }
        Some(number)
    }

    /// Records the times of watch `number`, before an answer shows them. `None`: they are about to change.
    pub(super) fn pin_times(&mut self, number: WatchDescriptor) -> Option<()> {
        let watched = self.watched.get_mut(&number)?;
        if watched.times.is_none() {
            let is_due =
                |times: &Times| self.are_files_read && watched.file.is_some() && times.await_read();
            watched.times = Times::of(&watched.path).filter(|times| !is_due(times));
        }
        watched.times.map(drop)
    }

    /// Notes that `path` is a directory. Watch `number` of its parent has begun before that was found.
    pub(super) fn note_directory(&mut self, number: WatchDescriptor, path: &Path) {
        // Otherwise the generation has ended meanwhile.
        if self.watched.contains_key(&number) {
            self.directories.insert(path.to_owned());
        }
    }

    /// Whether `path` has been noted so in this generation.
    pub(super) fn is_directory(&self, path: &Path) -> bool {
        self.directories.contains(path)
    }

    /// Checks now, and whenever it is opened, that nobody can write a watched file: the kernel does not report what
    /// is written through a mapping. Returns whether that is so.
    pub(super) fn guard(&mut self, number: WatchDescriptor, file: &Arc<File>) -> bool {
        let watched = self
            .watched
            .get_mut(&number)
            .filter(|_| !has_writer(file, self.watcher));
        watched
            .map(|watched| watched.file = Some(Arc::clone(file)))
            .is_some()
    }

    /// Ends all watches.
    pub(super) fn clear(&mut self) {
        self.directories.clear();
        for (number, _) in self.watched.drain() {
            // EINVAL: the file is gone.
            let _ = self.inotify.rm_watch(number);
        }
        // Fails only if it has been rung too often.
        let _ = self.bell.write(1);
    }

    /// Whether anything has changed since the last call that an answer depends on.
    pub(super) fn have_changed(&mut self) -> bool {
        let mut both = [
            readable(&self.inotify),
            PollFd::new(self.mounts.as_fd(), PollFlags::POLLPRI),
        ];
        if poll(&mut both, PollTimeout::ZERO) == Ok(0) {
            return false;
        }
        let mut has_changed = both[1].any() == Some(true);
        // Joined, so that a file is checked once, and not at all if it has changed anyway.
        let mut own_events = HashMap::<WatchDescriptor, Events>::new();
        while let Ok(events) = self.inotify.read_events() {
            for event in events {
                has_changed |= event.mask.contains(Events::IN_Q_OVERFLOW);
                match event.name {
                    None => *own_events.entry(event.wd).or_insert(event.mask) |= event.mask,
                    // An entry whose status matters has a watch of its own.
                    Some(name) if event.mask.intersects(ENTRIES) => {
                        has_changed |= self.entry_changes(event.wd, &name)
                    }
                    Some(_) => {}
                }
            }
        }
        for (number, events) in own_events {
            has_changed |= self.inode_changes(number, events);
        }
        has_changed
    }

    /// Whether it matters that entry `name` of a watched directory has come or gone.
    fn entry_changes(&mut self, number: WatchDescriptor, name: &OsStr) -> bool {
        let path = match self.watched.get(&number) {
            Some(watched) if watched.names.contains(name) => watched.path.join(name),
            Some(watched) if watched.has_all_names => watched.path.join("*"),
            _ => return false,
        };
        self.note_change(&path)
    }

    /// Whether `events` have changed what is watched itself.
    fn inode_changes(&mut self, number: WatchDescriptor, events: Events) -> bool {
        let Some(watched) = self.watched.get(&number) else {
            return false;
        };
        let (path, file) = (watched.path.clone(), watched.file.as_ref());
        let is_opened = events.contains(Events::IN_OPEN);
        if !READS.contains(events)
            || is_opened && file.is_some_and(|file| has_writer(file, self.watcher))
        {
            return self.note_change(&path);
        }
        let Some(before) = watched.times else {
            return false;
        };
        match Times::of(&path) {
            Some(now) if now == before => false,
            // The first read of the day, which is no reason to expect another change.
            Some(now) if now.changed == before.changed && before.await_read() => {
                self.are_files_read |= file.is_some();
                true
            }
            _ => self.note_change(&path),
        }
    }

    /// Records that `path` has changed; `*` stands for the entries of a directory. Returns `true`.
    fn note_change(&mut self, path: &Path) -> bool {
        tracing::debug!("cached paths are invalid: {} has changed", path.display());
        self.restless.insert(kin(path));
        true
    }
}

/// Whether `file` is open for writing. Files of other users are cached only if they belong to the system.
fn has_writer(file: &File, watcher: i32) -> bool {
    writers::is_open_for_writing(file, watcher).unwrap_or(false)
}
