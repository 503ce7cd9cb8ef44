//! Starting threads, and waiting in them.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout};
use sys::thread::lock;

const STACK_BYTES: usize = 512 << 10;

/// Starts a thread that nobody joins.
pub(crate) fn spawn(name: &'static str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    spawn_joinable(name, work).map(drop)
}

pub(crate) fn spawn_joinable<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    sys::thread::spawn(name, STACK_BYTES, work)
}

/// Locks `state` when it `is_ready`.
pub(crate) fn wait<'a, T>(
    changed: &Condvar,
    state: &'a Mutex<T>,
    mut is_ready: impl FnMut(&T) -> bool,
) -> MutexGuard<'a, T> {
    changed
        .wait_while(lock(state), |state| !is_ready(state))
        .unwrap_or_else(PoisonError::into_inner)
}

/// The same, or after the time `limit`.
pub(crate) fn wait_within<'a, T>(
    changed: &Condvar,
    state: &'a Mutex<T>,
    limit: Duration,
    mut is_ready: impl FnMut(&T) -> bool,
) -> MutexGuard<'a, T> {
    changed
        .wait_timeout_while(lock(state), limit, |state| !is_ready(state))
        .unwrap_or_else(PoisonError::into_inner)
        .0
}

/// Waits for these events, at most for the time `limit`. Returns what has happened to each file; one that is `None` is left out.
pub(crate) fn poll<const N: usize>(
    files: [Option<(BorrowedFd<'_>, PollFlags)>; N],
    limit: Option<Duration>,
) -> [PollFlags; N] {
    let mut polled = Vec::from_iter(
        files
            .iter()
            .flatten()
            .map(|(fd, events)| PollFd::new(*fd, *events)),
    );
    let limit = limit
        .and_then(|limit| PollTimeout::try_from(limit).ok())
        .unwrap_or(PollTimeout::NONE);
    // EINTR: nothing has happened, and the caller's loop comes here again.
    let _ = nix::poll::poll(&mut polled, limit);
    let mut happened = polled
        .iter()
        .map(|fd| fd.revents().unwrap_or(PollFlags::POLLERR));
    files.map(|file| {
        file.and_then(|_| happened.next())
            .unwrap_or(PollFlags::empty())
    })
}
