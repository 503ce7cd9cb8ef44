//! Workers that execute a program, and then open their parent's semaphores by name.
//!
//! Such a worker starts on its host ready for paged objects. When it maps a file that its parent has mapped at home, the parent
//! moves to the near host, and so do the pool's workers at home. Otherwise each worker would have to come home for that call.

use std::fs::File;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use node::api::job::Sharers;
use reasons::Reason;

use super::mapping_source::shares_with_strangers;
use crate::accounting::obstacles::Obstacle;
use crate::files::writers::Identity;
use crate::hosts::Host;
use crate::inbox::{Destination, Done, Request};
use crate::job::Job;
use crate::launch;
use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part, Parts};
use crate::tracer::Core;

/// Attempts to move a parent, which may just be forking, and the time between two.
const ATTEMPTS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(20);

/// Called before guest `worker` maps `file` shared. Returns when its parent is no obstacle to that, or has failed to move.
pub(crate) fn await_parent(job: &Job, worker: &Deputy, file: &File) {
    let is_obstacle = |parent| {
        job.deputies.deputy(parent).is_none()
            && Identity::of(file).is_ok_and(|file| file.is_written_by(parent))
    };
    for attempt in (0..ATTEMPTS).take_while(|_| worker.sharing_parent().is_some_and(is_obstacle)) {
        std::thread::sleep(PAUSE * attempt.min(1));
        let (done, outcomes) = mpsc::channel();
        job.inbox.request(Request::SplitPool {
            worker: worker.pid,
            done,
        });
        // Ends when the tracer has dropped every sender.
        outcomes.into_iter().for_each(drop);
    }
}

/// The parent of a guest, if that had memory which the guest's program may map by name.
#[derive(Default)]
struct SharingParent(Option<i32>);

/// Only a program that has just started searches for its parent's memory.
impl Part for SharingParent {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Given;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;
}

impl Deputy {
    pub(crate) fn sharing_parent(&self) -> Option<i32> {
        self.parts.get::<SharingParent>().0
    }
}

/// Returns the parts of the deputy of a program that a child of `parent` starts on `host`.
pub(crate) fn first_parts(job: &Job, parent: Option<i32>, host: Option<&Host>) -> Parts {
    let host = host.filter(|_| job.setup.sharers != Some(Sharers::Together));
    let shares = |parent: &i32| match job.deputies.deputy(*parent) {
        Some(_) => job.mapped.shared.is_apart(*parent),
        None => shares_with_strangers(*parent),
    };
    let may_split =
        |_: &i32| host.is_some_and(|host| unless_lacking(job, host.check_shares_pages()).is_some());
    let parent = parent.filter(|_| host.is_some()).filter(shares);
    Parts::default().with(SharingParent(parent.filter(may_split)))
}

/// Notes what a node lacks for a part of a pool, if that is why a check has failed.
fn unless_lacking<T>(job: &Job, checked: Result<T, Reason>) -> Option<T> {
    checked
        .map_err(|why| Obstacle::of_pool(why).map(|obstacle| job.obstacles.add(obstacle)))
        .ok()
}

/// Returns the near host if a worker's `parent` runs apart. By mapping its memory at home, the worker would fetch the pool.
pub(crate) fn near_host(job: &Arc<Job>, parent: Option<i32>) -> Option<Arc<Host>> {
    parent.filter(|parent| job.mapped.shared.is_apart(*parent))?;
    launch::near_host(job).ok()
}

/// Moves those `members` of a pool that run at home to the near host.
pub(crate) fn split(core: &mut Core, job: &Arc<Job>, members: &[i32], done: &Done) {
    let Some(near) = unless_lacking(job, launch::near_host(job)).map(Destination::Host) else {
        return;
    };
    if members.contains(&1) {
        job.obstacles.add(Obstacle::ProcessOne);
    }
    for pid in members.iter().copied() {
        if core.deputy(pid).is_none() {
            // Fails if another worker has asked first.
            let _ = core.migrate_with(pid, Sharers::Trial, &near);
            core.follow_departure(pid, done);
        }
    }
}
