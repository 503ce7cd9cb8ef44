//! Workers that execute a program, and then open their parent's semaphores by name.
//!
//! Such a worker starts on its host ready for paged objects. When it maps a file that its parent has mapped at home, the parent
//! moves to the near host, and so do the pool's workers at home. Otherwise each worker would have to come home for that call.

use std::fs::File;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use node::api::job::Sharers;

use super::mapping_source::shares_with_strangers;
use crate::files::writers::Identity;
use crate::hosts::Host;
use crate::job::Job;
use crate::process::deputy::Deputy;
use crate::process::inbox::{Destination, Done, Order};
use crate::tracer::Tracer;

/// Attempts to move a parent, which may just be forking, and the time between two.
const ATTEMPTS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(20);

/// Called before guest `worker` maps `file` shared. Returns when its parent is no obstacle to that, or has failed to move.
pub(crate) fn await_parent(job: &Job, worker: &Deputy, file: &File) {
    let is_obstacle = |parent| {
        job.deputies.deputy(parent).is_none()
            && Identity::of(file).is_ok_and(|file| file.is_written_by(parent))
    };
    for attempt in (0..ATTEMPTS).take_while(|_| worker.sharing_parent.is_some_and(is_obstacle)) {
        std::thread::sleep(PAUSE * attempt.min(1));
        let (done, outcomes) = mpsc::channel();
        job.inbox.order(Order::SplitPool {
            worker: worker.pid,
            done,
        });
        // Ends when the tracer has dropped every sender.
        outcomes.into_iter().for_each(drop);
    }
}

impl Tracer {
    /// Returns the parent of process `pid`, if that has memory which the new program may map on `host`.
    pub(crate) fn sharing_parent(&self, pid: i32, host: &Host) -> Option<i32> {
        let (parent, setup) = (self.placer.as_ref()?.slots().parent(pid)?, &self.job.setup);
        let may_split =
            setup.sharers != Some(Sharers::Together) && host.check_shares_pages().is_ok();
        let shares = || match self.is_deputy(parent) {
            true => self.job.mapped.shared.is_apart(parent),
            false => shares_with_strangers(parent),
        };
        (may_split && shares()).then_some(parent)
    }

    /// Returns the near host if the parent of process `pid` runs apart. By mapping its memory at home, a worker would fetch the pool.
    pub(crate) fn near_host_of_pool(&self, pid: i32) -> Option<Arc<Host>> {
        let parent = self.placer.as_ref()?.slots().parent(pid)?;
        self.job
            .mapped
            .shared
            .is_apart(parent)
            .then(|| self.near_host().ok())?
    }

    /// Moves the parent of guest `worker` to the near host, with its workers that run at home.
    pub(crate) fn split_pool(&mut self, worker: i32, done: &Done) {
        let (Some(placer), Ok(near)) = (&self.placer, self.near_host()) else {
            return;
        };
        let members = placer
            .slots()
            .workers(worker)
            .chain(placer.slots().parent(worker));
        for pid in Vec::from_iter(members.filter(|pid| !self.is_deputy(*pid))) {
            // Fails if another worker has asked first.
            let _ =
                self.start_move_with(pid, Sharers::Trial, &Destination::Host(Arc::clone(&near)));
            let is_leaving = self
                .processes
                .stopping(pid)
                .is_some_and(|stopping| super::splitting::host_of(stopping).is_some());
            if let Some(process) = self.processes.get_mut(pid).filter(|_| is_leaving) {
                process.movers.push(done.clone());
            }
        }
    }
}
