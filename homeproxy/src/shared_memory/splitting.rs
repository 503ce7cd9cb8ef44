//! Processes that share memory go to different nodes.
//!
//! They split at home, while all of them are stopped: their shared memory becomes paged objects, and each
//! leaves for a host of its own. Those that are to stay on the home node become guests of the near host,
//! because only a guest's faults and futex calls can be served. From then on each moves by itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use image::process_state::shared_memory;
use image::{Image, ImageError};
use node::api::job::{HOME_NODE, Sharers};
use reasons::Reason;

use super::shared_files::Mapper;
use crate::hosts::Host;
use crate::launch;
use crate::migration::to_host::stays;
use crate::process::inbox::Destination;
use crate::process::phases::{Goal, Stopping};
use crate::tracer::Tracer;

/// Longest time that the tracer waits for the start of the near host, which mostly takes milliseconds.
const START_MAX: Duration = Duration::from_millis(1500);

impl Tracer {
    /// As [`start_move`](Self::start_move). `asked`: what becomes of the processes that share its memory, unless
    /// the job has a rule for that.
    pub(crate) fn start_move_with(
        &mut self,
        pid: i32,
        asked: Sharers,
        to: &Destination,
    ) -> Result<(), Reason> {
        let mut sharers = self.job.setup.sharers.unwrap_or(asked);
        if let Destination::Host(host) = to
            && let Err(why) = host.check_shares_pages()
        {
            if sharers == Sharers::Apart {
                return Err(why);
            }
            sharers = Sharers::Together;
        }
        match (asked, sharers) {
            (Sharers::Apart, Sharers::Together) => {
                return Err(Reason::Together);
            }
            (_, Sharers::Together) => return self.start_move(pid, to),
            _ => {}
        }
        let is_apart = self.job.mapped.shared.is_apart(pid);
        let is_taken_along = self.processes.stopping(pid).is_some()
            || self.processes.recall(pid).is_some()
            || self.has_image(pid);
        if is_taken_along {
            return Err(Reason::Moving);
        }
        match to {
            Destination::Home if is_apart => {
                self.start_move(pid, &Destination::Host(self.near_host()?))?
            }
            _ => self.start_move(pid, to)?,
        }
        if let Some(process) = self.processes.get_mut(pid) {
            process.sharing.leaves = sharers;
            process.sharing.is_forced = sharers == Sharers::Apart;
        }
        Ok(())
    }

    /// Returns the near host, which is started if there is none.
    pub(super) fn near_host(&self) -> Result<Arc<Host>, Reason> {
        let host = launch::ready_within(&self.job, HOME_NODE, START_MAX)?;
        host.check_shares_pages().map(|()| host)
    }

    /// Whether process `pid` and the `others` that share its memory go to different hosts.
    pub(crate) fn splits(&self, pid: i32, others: &[i32]) -> bool {
        let all = others
            .iter()
            .chain([&pid])
            .filter_map(|pid| Some(&self.processes.get(*pid)?.sharing));
        let asks = |sharers| all.clone().any(|sharing| sharing.leaves == sharers);
        let may_try = || {
            all.clone().all(|sharing| sharing.may_split(Instant::now())) && self.near_host().is_ok()
        };
        asks(Sharers::Apart) || asks(Sharers::Trial) && may_try()
    }

    /// Returns where a process at home goes when its group splits.
    pub(crate) fn host_when_apart(&self, pid: i32) -> Result<Arc<Host>, Reason> {
        let own = self.processes.stopping(pid).and_then(host_of);
        own.map_or_else(|| self.near_host(), Ok)
    }

    /// Recalled guest `pid` shares memory with others on its host. If it is to leave them, returns that host: all
    /// come home to split, and the others go back there.
    pub(crate) fn split_on_host(&mut self, pid: i32) -> Option<Arc<Host>> {
        let host = Arc::clone(&self.tracees.get(&pid)?.thread.as_ref()?.deputy.host);
        if !self.splits(pid, &[])
            || host.check_shares_pages().is_err()
            || self.processes.recall(pid)?.purpose.binds
        {
            return None;
        }
        if self.processes.recall(pid)?.purpose.to.is_none() {
            self.processes.recall_mut(pid)?.purpose.to = Some(self.near_host().ok()?);
        }
        Some(host)
    }

    /// Migrates stopped processes, each to its own host: all of them or none.
    pub(crate) fn leave_home_apart(&mut self, group: &[i32]) {
        let mut departing = self.take_stopped(group);
        departing
            .iter_mut()
            .for_each(|(_, stopping)| stopping.is_apart = true);
        let hosts: Vec<_> = departing
            .iter()
            .filter_map(|(_, stopping)| host_of(stopping))
            .collect();
        let captured = self
            .capture_group(group, &departing)
            .and_then(|mut images| {
                let paged = self.make_paged(&mut images, &hosts);
                paged
                    .map(|()| images)
                    .map_err(|why| (group[0], stays(group[0], why)))
            });
        let images = match captured {
            Ok(images) => images,
            Err(failed) => return self.keep_group(&departing, failed),
        };
        for (index, (mut image, to)) in images.into_iter().zip(&hosts).enumerate() {
            let (pid, stopping) = &departing[index];
            image.departure = self.job.next_placement();
            image.placement = image.departure;
            if let Err(error) = self.become_deputy(image, stopping.since, to, 0) {
                return self.undo_split(&departing, index, (*pid, error));
            }
        }
        for ((pid, _), to) in departing.iter().zip(&hosts) {
            self.send_to(*pid, to);
        }
        self.apart_look.get_or_insert_with(Instant::now);
    }

    /// Turns the anonymous shared memory of the images into paged objects, as their capture has done with files.
    fn make_paged(&mut self, images: &mut [Image], hosts: &[Arc<Host>]) -> Result<(), Reason> {
        hosts
            .iter()
            .try_for_each(|host| host.check_shares_pages())?;
        for image in images.iter() {
            if let Some(why) = shared_memory::obstacle_to_paging(image) {
                if let Some(process) = self.processes.get_mut(image.pid) {
                    process.sharing.has_locks = true;
                }
                return Err(Reason::Unshareable(format!("process {} {why}", image.pid)));
            }
        }
        let files = shared_memory::extract(images)
            .map_err(|error| Reason::Unshareable(format!("copy its shared memory: {error}")))?;
        for (image, host) in images.iter_mut().zip(hosts) {
            let by = Mapper {
                pid: image.pid,
                tid: image.pid,
                host,
                watcher: None,
                is_apart: true,
            };
            for number in &mut image.shared {
                if let Some(file) = files.get(number) {
                    *number = self.job.mapped.shared.share_memory(file, &by)?;
                }
            }
        }
        Ok(())
    }

    /// Resumes a group at home, of which the first `deputies` have become deputies. No host has heard of them,
    /// so all still have their old shared memory.
    fn undo_split(
        &mut self,
        departing: &[(i32, Stopping)],
        deputies: usize,
        failed: (i32, ImageError),
    ) {
        for (pid, _) in departing {
            self.job.mapped.shared.withdraw(*pid);
        }
        for (pid, _) in &departing[..deputies] {
            if let Err(error) = self.bring_back(*pid, &Reason::GroupChanged) {
                tracing::debug!("take process {pid} back: {error}");
            }
        }
        self.keep_group(&departing[deputies..], failed);
    }
}

pub(super) fn host_of(stopping: &Stopping) -> Option<Arc<Host>> {
    match &stopping.goal {
        Goal::Leave(to, _) | Goal::Precopy(to) => Some(Arc::clone(to)),
        _ => None,
    }
}
