//! Sends all guests home before this node goes down. Each runtime asks its own home, so that needs no other daemon.

use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use node::api::daemon::Guest;
use node::api::job::PROCESSES_MAX;
use node::supervisor_process;

use super::guests;
use crate::Daemon;

/// Interval at which the runtimes are checked.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Longest wait of a daemon that ends: the units and the manifest in `packaging/` have it killed after 90 seconds.
pub(crate) const AT_END_WITHIN: Duration = Duration::from_secs(85);

/// Returns when the last page has left, or after `longest` the guests that are still here. They go on leaving.
pub(crate) fn all(daemon: &Daemon, longest: Duration) -> Result<(), Vec<Guest>> {
    let (since, node) = (Instant::now(), daemon.me.to_string());
    loop {
        // Also those that an earlier daemon has started.
        let runtimes = supervisor_process::of_node(&node);
        if runtimes.is_empty() {
            return Ok(());
        }
        for runtime in &runtimes {
            // ESRCH: it has ended.
            let _ = sys::pidfd::send_signal(runtime.pidfd.as_fd(), Signal::SIGTERM as i32);
        }
        if since.elapsed() >= longest {
            let left = runtimes
                .iter()
                .flat_map(|runtime| guests::of(runtime.pid, &runtime.home));
            return Err(left.take(PROCESSES_MAX).collect());
        }
        std::thread::sleep(LOOK_EVERY);
    }
}
