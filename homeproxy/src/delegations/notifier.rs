//! The kernel's reports of changes: inotify(7) for files, and `/proc/self/mountinfo` for mounts.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Mutex;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{
    AddWatchFlags as Events, InitFlags, Inotify, InotifyEvent, WatchDescriptor,
};
use sys::thread::lock;

use super::inotify_seats::{self, Seat};

/// Most jobs of one user that watch at a time. The user's own programs need the rest of fs.inotify.max_user_instances.
const JOBS_MAX: usize = 64;
const WATCHES_MIN: usize = 32;

/// Has a lock of its own, so that a reply waits for the examination of a file only if there are events.
#[derive(Default)]
pub(super) struct Notifier(Mutex<Option<State>>);

struct State {
    inotify: Inotify,
    mounts: File,
    reports: Reports,
    /// Reports have been taken whose recalls are not queued yet.
    is_handling: bool,
    _seat: Seat,
}

#[derive(Default)]
pub(super) struct Reports {
    pub(super) events: Vec<InotifyEvent>,
    pub(super) have_mounts_changed: bool,
}

/// Wakes a thread when something may have changed.
pub(super) struct Alarm(OwnedFd, File);

fn wait<'a>(inotify: &'a impl AsFd, mounts: &'a File, timeout: PollTimeout) -> [bool; 2] {
    let mut both = [
        PollFd::new(inotify.as_fd(), PollFlags::POLLIN),
        PollFd::new(mounts.as_fd(), PollFlags::POLLPRI),
    ];
    while poll(&mut both, timeout) == Err(nix::Error::EINTR) {}
    both.map(|one| one.any() == Some(true))
}

impl Alarm {
    pub(super) fn wait(&self, longest: Duration) {
        wait(
            &self.0,
            &self.1,
            PollTimeout::try_from(longest).unwrap_or(PollTimeout::MAX),
        );
    }
}

impl State {
    /// Reads what the kernel has. Returns whether there are reports.
    fn read(&mut self) -> bool {
        let [has_events, have_mounts_changed] =
            wait(&self.inotify, &self.mounts, PollTimeout::ZERO);
        self.reports.have_mounts_changed |= have_mounts_changed;
        // Bounded: a program at home may make events as fast as they are read.
        for _ in 0..if has_events { 512 } else { 0 } {
            let Ok(events) = self.inotify.read_events() else {
                break;
            };
            self.reports.events.extend(events);
        }
        self.reports.have_mounts_changed || !self.reports.events.is_empty()
    }
}

impl Notifier {
    /// Begins to watch. Returns how many watches the job may have: all jobs together take half of the user's.
    pub(super) fn begin(&self) -> io::Result<(Alarm, usize)> {
        let (seat, place) = inotify_seats::take("watches", JOBS_MAX)?;
        let allowed: usize = fs::read_to_string("/proc/sys/fs/inotify/max_user_watches")?
            .trim()
            .parse()
            .unwrap_or(0);
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
        let mounts = || File::open("/proc/self/mountinfo");
        let alarm = Alarm(inotify.as_fd().try_clone_to_owned()?, mounts()?);
        let state = State {
            inotify,
            mounts: mounts()?,
            reports: Reports::default(),
            is_handling: false,
            _seat: seat,
        };
        *lock(&self.0) = Some(state);
        Ok((
            alarm,
            WATCHES_MIN.max(allowed / 2 / ((place + 1) * (place + 2))),
        ))
    }

    pub(super) fn end(&self) {
        lock(&self.0).take();
    }

    pub(super) fn is_on(&self) -> bool {
        lock(&self.0).is_some()
    }

    /// Adds `events` to the watch of `path`.
    pub(super) fn watch(&self, path: &CStr, events: Events) -> Option<WatchDescriptor> {
        let events = events | Events::from_bits_retain(libc::IN_MASK_ADD);
        lock(&self.0).as_ref()?.inotify.add_watch(path, events).ok()
    }

    pub(super) fn unwatch(&self, watch: WatchDescriptor) {
        // EINVAL: the file is gone.
        lock(&self.0)
            .as_ref()
            .map(|state| state.inotify.rm_watch(watch));
    }

    /// Whether there are changes that hosts may not have been sent.
    pub(super) fn has_events(&self) -> bool {
        lock(&self.0)
            .as_mut()
            .is_some_and(|state| state.read() || state.is_handling)
    }

    /// Takes the reports, until they [are handled](Self::are_handled).
    pub(super) fn take(&self) -> Reports {
        lock(&self.0)
            .as_mut()
            .map_or_else(Reports::default, |state| {
                state.is_handling = state.read();
                std::mem::take(&mut state.reports)
            })
    }

    pub(super) fn are_handled(&self) {
        if let Some(state) = lock(&self.0).as_mut() {
            state.is_handling = false;
        }
    }
}
