//! The thread that has the mirror look for home's own changes.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::poll::PollFlags;
use sys::thread::lock;

use super::Deputy;
use super::answers::{QUEUED_BYTES_MAX, is_in_use};
use super::mirror::Mirror;
use crate::shared::threads;
use crate::shared::wire::{JobId, ToHost};

/// Home's changes are gathered for this long.
const GATHER: Duration = Duration::from_millis(8);

/// Changes that inotify misses are looked for after this time, or after so many times as long as the last search took.
const PATROL_EVERY: Duration = Duration::from_secs(1);

const PATROL_PART: u32 = 50;
/// The time after which checks begin, unless a call waits for one before.
const CHECK_AFTER: Duration = Duration::from_millis(50);
/// The time between two checks. The lock is not fair: without it answers would wait for all of them.
const PAUSE: Duration = Duration::from_micros(20);

/// Checks the trees that a job's start has left, as long as that `job` runs. A short job that enters none costs
/// nothing.
pub(super) fn check(deputy: &Deputy, job: JobId) {
    let awaited = lock(&deputy.state).awaited_checks;
    drop(deputy.wait_within(CHECK_AFTER, |state| state.awaited_checks > awaited));
    let runs = || {
        lock(&deputy.state)
            .jobs
            .get(&job)
            .is_some_and(|job| job.ending.is_none())
    };
    let tell = |checked: Option<_>| {
        checked.map(|(round, top)| deputy.host.send(&ToHost::Checked(round, top)))
    };
    while runs() && deputy.with_mirror_then(Mirror::check_next, tell).is_some() {
        std::thread::sleep(PAUSE);
    }
}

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
