//! The thread that has the mirror look for home's own changes.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::poll::PollFlags;
use replica::NodeId;
use sys::thread::lock;

use super::answers::{QUEUED_BYTES_MAX, is_in_use};
use super::mirror::Mirror;
use super::parts::Deputy;
use crate::shared::threads;
use crate::shared::wire::{JobId, ToHost};

/// Home's changes are gathered for this long.
const GATHER: Duration = Duration::from_millis(8);

/// Changes that inotify misses are looked for after this time, or after so many times as long as the last search took.
const PATROL_EVERY: Duration = Duration::from_secs(1);

const PATROL_PART: u32 = 50;
/// A search leaves the mirror to others after this time.
const PATROL_TURN: Duration = Duration::from_millis(2);
/// The time after which checks begin, unless a call waits for one before.
const CHECK_AFTER: Duration = Duration::from_millis(50);
/// The time between two checks. The lock is not fair: without it answers would wait for all of them.
const PAUSE: Duration = Duration::from_micros(20);

/// A search for the changes that inotify misses.
struct Patrol {
    due: Instant,
    /// The files that this round has yet to visit, and the time that it has taken.
    left: std::vec::IntoIter<NodeId>,
    spent: Duration,
}

impl Patrol {
    fn take_turn(&mut self, mirror: &mut Mirror) {
        let began = Instant::now();
        if began < self.due {
            return;
        } else if self.left.len() == 0 {
            (self.left, self.spent) = (mirror.begin_patrol().into_iter(), Duration::ZERO);
        }
        for id in &mut self.left {
            mirror.patrol(id);
            if began.elapsed() > PATROL_TURN {
                break;
            }
        }
        self.spent += began.elapsed();
        if self.left.len() == 0 {
            mirror.announce_mounts();
            self.due = Instant::now() + PATROL_EVERY.max(PATROL_PART * self.spent);
        }
    }
}

/// Checks the trees that a job's start has left, as long as that `job` runs. A short job that enters none costs
/// nothing.
pub(super) fn check(deputy: &Deputy, job: JobId) {
    let awaited = lock(&deputy.state).link.awaited_checks;
    drop(deputy.wait_within(CHECK_AFTER, |state| state.link.awaited_checks > awaited));
    let runs = || {
        lock(&deputy.state)
            .jobs
            .by_id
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
    let mut patrol = Patrol {
        due: Instant::now() + PATROL_EVERY,
        left: Default::default(),
        spent: Duration::ZERO,
    };
    while !deputy.wait(|state| state.jobs.has_processes()).is_lost() {
        let files = [events
            .as_ref()
            .map(|events| (events.as_fd(), PollFlags::POLLIN))];
        threads::poll(
            files,
            Some(patrol.due.saturating_duration_since(Instant::now())),
        );
        std::thread::sleep(GATHER);
        deputy.host.drain_to(4 * QUEUED_BYTES_MAX);
        deputy.with_mirror(|mirror| {
            if is_in_use(deputy) {
                mirror.catch_up();
                patrol.take_turn(mirror);
            }
        });
    }
}
