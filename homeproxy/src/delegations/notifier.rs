//! The kernel's reports of changes: inotify(7) for files, the mount table for mounts, and epoll(7) for the
//! readers of pipes.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Mutex;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use node::watches::{Event, Events, Watch, Watcher};
use sys::mounts::Table;
use sys::thread::lock;

/// Has a lock of its own, so that a reply waits for the examination of a file only if there are events.
#[derive(Default)]
pub(super) struct Notifier(Mutex<Option<State>>);

struct State {
    inotify: Watcher,
    mounts: Table,
    pipes: Epoll,
    reports: Reports,
    /// Reports have been taken whose recalls are not queued yet.
    is_handling: bool,
}

#[derive(Default)]
pub(super) struct Reports {
    pub(super) events: Vec<Event>,
    pub(super) have_mounts_changed: bool,
    /// Delegations of pipes that have lost their last reader.
    pub(super) ready: Vec<u64>,
}

/// Wakes a thread when something may have changed.
pub(super) struct Alarm {
    inotify: OwnedFd,
    mounts: Table,
    pipes: OwnedFd,
}

fn wait(inotify: &impl AsFd, mounts: &Table, pipes: &OwnedFd, timeout: PollTimeout) -> [bool; 3] {
    let mut all = [
        PollFd::new(inotify.as_fd(), PollFlags::POLLIN),
        mounts.event(),
        PollFd::new(pipes.as_fd(), PollFlags::POLLIN),
    ];
    while poll(&mut all, timeout) == Err(nix::Error::EINTR) {}
    all.map(|one| one.any() == Some(true))
}

impl Alarm {
    /// Returns `false` if nothing has happened in that time.
    pub(super) fn wait(&self, longest: Duration) -> bool {
        let timeout = PollTimeout::try_from(longest).unwrap_or(PollTimeout::MAX);
        wait(&self.inotify, &self.mounts, &self.pipes, timeout).contains(&true)
    }
}

impl State {
    /// Reads what the kernel has. Returns whether there are reports.
    fn read(&mut self) -> bool {
        let [has_events, have_mounts_changed, has_ready] = wait(
            &self.inotify,
            &self.mounts,
            &self.pipes.0,
            PollTimeout::ZERO,
        );
        let mut ready = [EpollEvent::empty(); 16];
        while has_ready && let Ok(count @ 1..) = self.pipes.wait(&mut ready, PollTimeout::ZERO) {
            self.reports
                .ready
                .extend(ready[..count].iter().map(EpollEvent::data));
        }
        self.reports.have_mounts_changed |= have_mounts_changed;
        if has_events {
            self.reports.events.extend(self.inotify.read());
        }
        self.reports.have_mounts_changed
            || !self.reports.events.is_empty()
            || !self.reports.ready.is_empty()
    }
}

impl Notifier {
    /// Begins to watch. Returns how many watches the job may have.
    pub(super) fn begin(&self) -> io::Result<(Alarm, usize)> {
        let inotify = Watcher::new()?;
        let share = inotify.share;
        let pipes = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let alarm = Alarm {
            inotify: inotify.as_fd().try_clone_to_owned()?,
            mounts: Table::open()?,
            pipes: pipes.0.try_clone()?,
        };
        let state = State {
            inotify,
            mounts: Table::open()?,
            pipes,
            reports: Reports::default(),
            is_handling: false,
        };
        *lock(&self.0) = Some(state);
        Ok((alarm, share))
    }

    pub(super) fn end(&self) {
        lock(&self.0).take();
    }

    pub(super) fn keep_across_exec(&self) {
        std::mem::forget(
            lock(&self.0)
                .as_ref()
                .map(|state| nix::unistd::dup(&state.inotify)),
        );
    }

    pub(super) fn is_on(&self) -> bool {
        lock(&self.0).is_some()
    }

    /// Adds `events` to the watch of `path`.
    pub(super) fn watch(&self, path: &CStr, events: Events) -> Option<Watch> {
        lock(&self.0).as_ref()?.inotify.add(path, events)
    }

    pub(super) fn unwatch(&self, watch: Watch) {
        lock(&self.0)
            .iter()
            .for_each(|state| state.inotify.remove(watch));
    }

    /// Has `id` reported once, when the epoll `set` is ready.
    pub(super) fn watch_pipe(&self, set: &OwnedFd, id: u64) -> Option<()> {
        let event = EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLONESHOT, id);
        lock(&self.0).as_ref()?.pipes.add(set, event).ok()
    }

    pub(super) fn unwatch_pipe(&self, set: &OwnedFd) {
        lock(&self.0).as_ref().map(|state| state.pipes.delete(set));
    }

    /// Reads what the kernel has. Returns whether there are changes that hosts may not have been sent.
    pub(super) fn poll(&self) -> bool {
        lock(&self.0)
            .as_mut()
            .is_some_and(|state| state.read() || state.is_handling)
    }

    /// Takes the reports, until they [are handled](Self::mark_handled).
    pub(super) fn take(&self) -> Reports {
        lock(&self.0)
            .as_mut()
            .map_or_else(Reports::default, |state| {
                state.is_handling = state.read();
                std::mem::take(&mut state.reports)
            })
    }

    pub(super) fn mark_handled(&self) {
        if let Some(state) = lock(&self.0).as_mut() {
            state.is_handling = false;
        }
    }
}
