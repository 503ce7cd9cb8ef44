//! Watching home's files by inotify(7). The user's own programs need instances and watches, too, so all jobs of a user
//! share a part of them.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use nix::NixPath;
pub use nix::sys::inotify::{
    AddWatchFlags as Events, InotifyEvent as Event, WatchDescriptor as Watch,
};
use nix::sys::inotify::{InitFlags, Inotify};

/// Most jobs of one user that watch at a time. fs.inotify.max_user_instances is 128 by default.
const SEATS: usize = 64;
const WATCHES_MIN: usize = 32;
/// Most reads in a row: a program may cause events as fast as they are read. So many empty the kernel's longest queue.
const READS_MAX: usize = 2048;

/// One instance of inotify. It is readable when it has events.
pub struct Watcher {
    inotify: Inotify,
    /// How many watches it may have. The shares of all seats together are half of the user's limit.
    pub share: usize,
    /// An abstract socket name, which the kernel frees when this process ends.
    _seat: UnixDatagram,
}

impl Watcher {
    /// Takes the first seat that is free.
    ///
    /// # Errors
    /// Too many jobs watch, or the user has no instance left.
    pub fn new() -> io::Result<Watcher> {
        let bind = |number| {
            let name = format!("homenode-watches-{}-{number}", nix::unistd::geteuid());
            let seat = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).ok()?).ok()?;
            Some((seat, number))
        };
        let (_seat, number) = (0..SEATS)
            .find_map(bind)
            .ok_or_else(|| io::Error::other("too many other jobs watch files"))?;
        let limit = sys::proc_text::read("/proc/sys/fs/inotify/max_user_watches")?;
        let limit: usize = limit.trim().parse().map_err(io::Error::other)?;
        Ok(Watcher {
            inotify: Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?,
            share: WATCHES_MIN.max(limit / 2 / ((number + 1) * (number + 2))),
            _seat,
        })
    }

    /// Adds `events` to the watch of `path`. All names of a file have one watch.
    pub fn add(&self, path: &(impl NixPath + ?Sized), events: Events) -> Option<Watch> {
        let events = events | Events::from_bits_retain(libc::IN_MASK_ADD);
        self.inotify.add_watch(path, events).ok()
    }

    /// Ends a watch.
    pub fn remove(&self, watch: Watch) {
        // EINVAL: the kernel has removed it with its file.
        let _ = self.inotify.rm_watch(watch);
    }

    /// Takes the events that the kernel has queued.
    pub fn read(&self) -> impl Iterator<Item = Event> {
        (0..READS_MAX)
            .map_while(|_| self.inotify.read_events().ok())
            .flatten()
    }
}

impl AsFd for Watcher {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inotify.as_fd()
    }
}

#[test]
fn watchers_share_half_of_the_limit_and_hear_only_of_their_own_files() -> io::Result<()> {
    let limit = sys::proc_text::read("/proc/sys/fs/inotify/max_user_watches")?;
    let (first, second, directory) = (Watcher::new()?, Watcher::new()?, tempfile::tempdir()?);
    assert!(first.share + second.share <= limit.trim().parse::<usize>().unwrap() / 2);
    let watch = first.add(directory.path(), Events::IN_CREATE);
    assert_eq!(first.add(directory.path(), Events::IN_DELETE), watch);
    drop(tempfile::NamedTempFile::new_in(&directory)?);
    let masks = Vec::from_iter(first.read().map(|event| event.mask));
    assert_eq!(masks, [Events::IN_CREATE, Events::IN_DELETE]);
    assert_eq!(second.read().count(), 0);
    Ok(())
}
