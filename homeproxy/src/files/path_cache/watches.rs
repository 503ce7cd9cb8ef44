//! Notices changes of what cached paths depend on: entries of directories, files, and mounts.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::inotify::{
    AddWatchFlags as Events, InitFlags, Inotify, InotifyEvent, WatchDescriptor,
};
use sys::lease;

/// Most jobs of one user that watch at a time, and most watches of each. The user's own programs need the rest of
/// fs.inotify.max_user_instances and max_user_watches.
const JOBS_MAX: usize = 16;
const WATCHES_MAX: usize = 4096;

/// What an answer depends on.
#[derive(Clone, Copy)]
pub(super) enum Need<'a> {
    /// The rights of a directory, and its entry with this name.
    Entry(&'a OsStr),
    /// All entries of a directory.
    Entries,
    /// Owner and rights of anything.
    Rights,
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
    /// One of [`JOBS_MAX`] names, which the kernel frees when this process ends.
    _seat: UnixDatagram,
}

#[derive(Default)]
struct Watched {
    path: PathBuf,
    names: HashSet<OsString>,
    has_all_names: bool,
    /// The file itself, to find out whether somebody has opened it for writing.
    file: Option<Arc<File>>,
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
        let take = |seat| {
            let name = format!("homenode-watches-{}-{seat}", nix::unistd::geteuid());
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).ok()?).ok()
        };
        let seat = (0..JOBS_MAX)
            .find_map(take)
            .ok_or_else(|| io::Error::other("too many other jobs watch paths"))?;
        let allowed = std::fs::read_to_string("/proc/sys/fs/inotify/max_user_watches")?;
        Ok(Watches {
            inotify: Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?,
            mounts: mounts()?,
            bell: EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?.into(),
            watched: HashMap::new(),
            watches_max: WATCHES_MAX.min(allowed.trim().parse().unwrap_or(0) / (2 * JOBS_MAX)),
            directories: HashSet::new(),
            restless: HashSet::new(),
            watcher,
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
        let entries = Events::IN_CREATE | Events::IN_DELETE | Events::IN_MOVE;
        let (events, is_restless) = match need {
            Need::Entry(name) => (entries, self.restless.contains(&kin(&path.join(name)))),
            Need::Entries => (entries, self.restless.contains(&path.join("*"))),
            Need::Rights => (Events::empty(), false),
            Need::Content => (
                Events::IN_MODIFY | Events::IN_CLOSE_WRITE | Events::IN_OPEN,
                false,
            ),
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
            Need::Rights | Need::Content => {}
        }
        Some(number)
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
        while let Ok(events) = self.inotify.read_events() {
            for event in events {
                let changed = self.changed_by(&event);
                has_changed |= changed.is_some() || event.mask.contains(Events::IN_Q_OVERFLOW);
                if let Some(path) = changed {
                    tracing::debug!("cached paths are void: {} has changed", path.display());
                    self.restless.insert(kin(&path));
                }
            }
        }
        has_changed
    }

    /// Returns the path that an event has changed, if that matters; `*` stands for the entries of a directory.
    fn changed_by(&self, event: &InotifyEvent) -> Option<PathBuf> {
        let watched = self.watched.get(&event.wd)?;
        match &event.name {
            // An entry whose rights matter has a watch of its own.
            Some(_) if event.mask.contains(Events::IN_ATTRIB) => None,
            Some(name) if watched.names.contains(name) => Some(watched.path.join(name)),
            Some(_) => watched.has_all_names.then(|| watched.path.join("*")),
            None if event.mask == Events::IN_OPEN
                && !has_writer(watched.file.as_ref()?, self.watcher) =>
            {
                None
            }
            None => Some(watched.path.clone()),
        }
    }
}

/// Whether `file` is open for writing. Of another user's file only root can tell.
fn has_writer(file: &File, watcher: i32) -> bool {
    match lease::take(file.as_fd(), watcher) {
        Ok(()) => lease::give_back(file.as_fd()).is_err(),
        Err(error) => error.raw_os_error() != Some(libc::EACCES),
    }
}
