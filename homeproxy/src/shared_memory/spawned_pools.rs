//! Workers that execute a program, and then open their parent's semaphores by name.
//!
//! Such a worker starts on its host ready for paged objects. When it maps a file that its parent has mapped at home, the parent
//! moves to the near host, and so do the pool's workers at home. Otherwise each worker would have to come home for that call.

use std::fs::File;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use node::api::job::Sharers;
use reasons::Reason;

use crate::accounting::obstacles::Obstacle;
use crate::accounting::obstacles::Obstacles;
use crate::file_facts::mapping_source::shares_with_strangers;
use crate::file_facts::writers::Identity;
use crate::hosts::Host;
use crate::inbox::{Destination, Done, Request};
use crate::job::Job;
use crate::launch::Launcher;
use crate::process::deputies::Deputies;
use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part, Parts};
use crate::shared_files::SharedFiles;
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

/// Starts the workers of such pools, and moves their parents.
pub(crate) struct SpawnedPools {
    /// Whether the job has `--together`.
    stay_together: bool,
    deputies: Arc<Deputies>,
    shared: Arc<SharedFiles>,
    obstacles: Arc<Obstacles>,
    launcher: Launcher,
}

impl SpawnedPools {
    pub(crate) fn of(job: &Arc<Job>) -> SpawnedPools {
        SpawnedPools {
            stay_together: job.setup.sharers == Some(Sharers::Together),
            deputies: Arc::clone(&job.deputies),
            shared: Arc::clone(&job.mapped.shared),
            obstacles: Arc::clone(&job.obstacles),
            launcher: Launcher::of(job),
        }
    }

    /// Returns the parts of the deputy of a program that a child of `parent` starts on `host`.
    pub(crate) fn first_parts(&self, parent: Option<i32>, host: Option<&Host>) -> Parts {
        let shares = |parent: &i32| match self.deputies.deputy(*parent) {
            Some(_) => self.shared.is_apart(*parent),
            None => shares_with_strangers(*parent),
        };
        let parent = match host {
            Some(host) if !self.stay_together => parent
                .filter(shares)
                .filter(|_| self.unless_lacking(host.check_shares_pages()).is_some()),
            _ => None,
        };
        Parts::default().with(SharingParent(parent))
    }

    /// Notes what a node lacks for a part of a pool, if that is why a check has failed.
    fn unless_lacking<T>(&self, checked: Result<T, Reason>) -> Option<T> {
        checked
            .map_err(|why| Obstacle::of_pool(why).map(|obstacle| self.obstacles.add(obstacle)))
            .ok()
    }

    /// Returns the near host if a worker's `parent` runs apart. By mapping its memory at home, the worker would fetch the pool.
    pub(crate) fn near_host(&self, parent: Option<i32>) -> Option<Arc<Host>> {
        if !self.shared.is_apart(parent?) {
            return None;
        }
        self.launcher.near_host().ok()
    }

    /// Moves those `members` of a pool that run at home to the near host.
    pub(crate) fn split(&self, core: &mut Core, members: &[i32], done: &Done) {
        let Some(near) = self
            .unless_lacking(self.launcher.near_host())
            .map(Destination::Host)
        else {
            return;
        };
        if members.contains(&1) {
            self.obstacles.add(Obstacle::ProcessOne);
        }
        for pid in members.iter().copied() {
            if core.deputy(pid).is_none() {
                // Fails if another worker has asked first.
                let _ = core.migrate_with(pid, Sharers::Trial, &near);
                core.follow_departure(pid, done);
            }
        }
    }
}
