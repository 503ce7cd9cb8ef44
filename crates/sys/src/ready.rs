//! Waiting for several things at once: `signalfd(2)`, `eventfd(2)`, `ppoll(2)`.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

/// Wakes a thread that sleeps in [`Bell::wait`]: by a child's change of state,
/// or by [`Bell::ring`] from another thread.
pub struct Bell {
    children: SignalFd,
    event: EventFd,
}

impl Bell {
    /// Blocks SIGCHLD for the calling thread and those it will start, so that it can be waited for,
    /// and stops ignoring it, which this process may have inherited: an ignored signal is not sent.
    /// Call before any other thread exists.
    pub fn new() -> io::Result<Bell> {
        crate::process::default_action(libc::SIGCHLD);
        let set = SigSet::from(Signal::SIGCHLD);
        set.thread_block()?;
        let children = SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Bell { children, event })
    }

    /// Wakes the waiter, now or at its next wait.
    pub fn ring(&self) {
        // Failure means that the counter is full, in which case the waiter wakes anyway.
        let _ = self.event.write(1);
    }

    /// Sleeps until a child changes state, another thread rings, or the `timeout` has passed; then clears the bell.
    pub fn wait(&self, timeout: Option<Duration>) {
        let mut fds = [self.children.as_fd(), self.event.as_fd()]
            .map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        // EINTR: the caller checks again why it has waited.
        let _ = ppoll(&mut fds, timeout.map(Into::into), None);
        for fd in fds.iter().filter(|fd| fd.any() != Some(false)) {
            let _ = nix::unistd::read(fd, &mut [0; 1024]);
        }
    }
}
