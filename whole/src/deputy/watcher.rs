//! The thread that has the mirror look for home's own changes.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::poll::PollFlags;
use sys::thread::lock;

use super::Deputy;
use super::answers::{QUEUED_BYTES_MAX, is_in_use};
use crate::shared::threads;

/// Home's changes are gathered for this long.
const GATHER: Duration = Duration::from_millis(8);

/// Changes that inotify misses are looked for after this time, or after so many times as long as the last search took.
const PATROL_EVERY: Duration = Duration::from_secs(1);

const PATROL_PART: u32 = 50;

/// Tells the host of home's changes, while it has processes.
pub(super) fn watch(deputy: &Arc<Deputy>) {
    let events = lock(&deputy.mirror).events();
    let mut patrol_at = Instant::now() + PATROL_EVERY;
    while deputy.wait(|state| state.has_processes()).lost.is_none() {
        let files = [events
            .as_ref()
            .map(|events| (events.as_fd(), PollFlags::POLLIN))];
        threads::poll(
            files,
            Some(patrol_at.saturating_duration_since(Instant::now())),
        );
        std::thread::sleep(GATHER);
        deputy.host.drain_to(4 * QUEUED_BYTES_MAX);
        deputy.with_mirror(|mirror| match Instant::now() {
            _ if !is_in_use(deputy) => {}
            began if began >= patrol_at => {
                mirror.patrol();
                patrol_at = Instant::now() + PATROL_EVERY.max(PATROL_PART * began.elapsed());
            }
            _ => mirror.catch_up(),
        });
    }
}
