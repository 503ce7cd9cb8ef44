//! Processes that share memory go to different nodes.
//!
//! They split at home, while all of them are stopped: their shared memory becomes paged objects, and each
//! leaves for a host of its own. Those that are to stay on the home node become guests of the near host,
//! because only a guest's faults and futex calls can be served. Where home cannot run guests, they go to one of the hosts. From then on each moves by itself.

use std::fs::File;
use std::sync::Arc;
use std::time::Instant;

use image::process_state::robust_futexes::{self, SharedFutex};
use image::process_state::shared_memory;
use image::{Image, ImageError};
use node::api::job::Sharers;
use reasons::Reason;

use super::to_host::stays;
use crate::hosts::Host;
use crate::inbox::Destination;
use crate::launch;
use crate::shared_files::Mapper;
use crate::tracer::phases::Stopping;
use crate::tracer::{Event, Tracer};

/// Whether a process leaves the processes behind that share its memory.
#[derive(Default)]
pub(in crate::tracer) struct Split {
    /// What becomes of them in the move that is under way.
    pub(in crate::tracer) sharers: Sharers,
    /// Whether the user wants it apart from them, whatever that costs.
    pub(in crate::tracer) is_forced: bool,
    /// Until when no trial is made.
    pub(in crate::tracer) tied_until: Option<Instant>,
    /// The robust futexes in paged objects that it held when it last left home.
    pub(in crate::tracer) futexes: Vec<SharedFutex>,
    /// Whether it could not split because its shared memory is locked.
    has_locks: bool,
}

impl Split {
    fn allows_trial(&self) -> bool {
        !self.has_locks && self.tied_until.is_none_or(|until| until < Instant::now())
    }
}

impl Tracer {
    /// As [`start_move`](Self::start_move). `asked`: what becomes of the processes that share its memory, unless
    /// the job has a rule for that.
    pub(in crate::tracer) fn start_move_with(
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
                self.start_move(pid, &Destination::Host(launch::near_host(&self.job)?))?
            }
            _ => self.start_move(pid, to)?,
        }
        if let Some(process) = self.processes.get_mut(pid) {
            process.split.sharers = sharers;
            process.split.is_forced = sharers == Sharers::Apart;
        }
        Ok(())
    }

    /// Whether process `pid` and the `others` that share its memory go to different hosts.
    pub(in crate::tracer) fn is_to_split(&self, pid: i32, others: &[i32]) -> bool {
        let all = others
            .iter()
            .chain([&pid])
            .filter_map(|pid| Some(&self.processes.get(*pid)?.split));
        let asks = |sharers| all.clone().any(|split| split.sharers == sharers);
        let may_try = || {
            all.clone().all(Split::allows_trial)
                && (self.spans_hosts(pid, others) || launch::near_host(&self.job).is_ok())
        };
        asks(Sharers::Apart) || asks(Sharers::Trial) && may_try()
    }

    /// Whether process `pid` and the `others` will be on several hosts, even without the near host.
    fn spans_hosts(&self, pid: i32, others: &[i32]) -> bool {
        let host = |pid| self.processes.stopping(pid).and_then(Stopping::host);
        match (self.processes.recall(pid), host(pid)) {
            (Some(recall), _) => recall.purpose.to.is_some(),
            (None, Some(own)) => others
                .iter()
                .filter_map(|other| host(*other))
                .any(|other| !Arc::ptr_eq(other, own)),
            (None, None) => false,
        }
    }

    /// Returns where process `pid` at home goes when the `others` of the group of process `first` split.
    pub(in crate::tracer) fn host_when_apart(
        &self,
        pid: i32,
        first: i32,
        others: &[i32],
    ) -> Result<Arc<Host>, Reason> {
        let host = |pid| {
            let phase = self.processes.get(pid)?.phase();
            let stopped_for = || phase.stopping()?.host();
            phase
                .precopy_out()
                .map(|copy| &copy.to)
                .or_else(stopped_for)
                .cloned()
        };
        match host(pid) {
            Some(own) => Ok(own),
            None => launch::near_host(&self.job).or_else(|why| {
                host(first)
                    .filter(|_| self.spans_hosts(first, others))
                    .ok_or(why)
            }),
        }
    }

    /// Recalled guest `pid` shares memory with others on its host. If it is to leave them, returns that host: all
    /// come home to split, and the others go back there.
    pub(in crate::tracer) fn split_on_host(&mut self, pid: i32) -> Option<Arc<Host>> {
        let host = Arc::clone(&self.tracees.get(&pid)?.thread.as_ref()?.deputy.host);
        if !self.is_to_split(pid, &[])
            || host.check_shares_pages().is_err()
            || self.processes.recall(pid)?.purpose.binds
        {
            return None;
        }
        if self.processes.recall(pid)?.purpose.to.is_none() {
            self.processes.recall_mut(pid)?.purpose.to = Some(launch::near_host(&self.job).ok()?);
        }
        Some(host)
    }

    /// Migrates stopped processes, each to its own host: all of them or none.
    pub(in crate::tracer) fn leave_home_apart(&mut self, group: &[i32]) {
        let mut departing = self.take_stopped(group);
        departing
            .iter_mut()
            .for_each(|(_, stopping)| stopping.is_apart = true);
        let hosts: Vec<_> = departing
            .iter()
            .filter_map(|(_, stopping)| stopping.host().cloned())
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
        for image in &images {
            if let Some(process) = self.processes.get_mut(image.pid) {
                process.split.futexes = robust_futexes::shared(image);
            }
        }
        for (index, (mut image, to)) in images.into_iter().zip(&hosts).enumerate() {
            let (pid, stopping) = &departing[index];
            let before_bytes = self.number_departure(&mut image, stopping);
            if let Err(error) = self.become_deputy(image, stopping.since, to, before_bytes) {
                return self.undo_split(&departing, index, (*pid, error));
            }
        }
        for ((pid, _), to) in departing.iter().zip(&hosts) {
            self.send_to(*pid, to);
        }
        self.tell(Event::Split);
    }

    /// Turns the anonymous shared memory of the images into paged objects, as their capture has done with files.
    fn make_paged(&mut self, images: &mut [Image], hosts: &[Arc<Host>]) -> Result<(), Reason> {
        hosts
            .iter()
            .try_for_each(|host| host.check_shares_pages())?;
        for image in images.iter() {
            if let Some(why) = shared_memory::obstacle_to_paging(image) {
                if let Some(process) = self.processes.get_mut(image.pid) {
                    process.split.has_locks = true;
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

    /// See [`Core::gather_pages`](crate::tracer::Core::gather_pages).
    pub(in crate::tracer) fn gather_pages(&mut self, image: &Image) -> bool {
        let why = Reason::SharerCameHome(image.pid);
        for pid in self.job.mapped.shared.close_for(image, &why) {
            // One that is moving or stopped is recalled later, because the object is closed.
            if self.can_be_recalled(pid) {
                self.recall_home(pid, why.clone(), false);
            }
        }
        let coherence = &self.job.mapped.shared.coherence;
        !image
            .paged_objects()
            .any(|number| coherence.is_draining(number))
    }

    /// As [`gather_pages`](Self::gather_pages) for a process that `host` cannot run, but waits. Returns
    /// the files of its paged objects.
    pub(in crate::tracer) fn gather_pages_now(
        &mut self,
        image: &Image,
        host: &Arc<Host>,
    ) -> Result<Vec<Arc<File>>, ImageError> {
        if !self.job.mapped.shared.is_apart(image.pid) {
            return Ok(Vec::new());
        }
        self.gather_pages(image);
        let shared = &self.job.mapped.shared;
        if !shared.coherence.draining().is_empty() {
            // Only this thread could decide about them.
            shared
                .coherence
                .stages()
                .iter()
                .for_each(|stage| shared.coherence.end_stage(stage.host));
        }
        shared.coherence.await_drained();
        let made = shared_memory::make([image].into_iter(), |number| shared.file(host, number));
        Ok(made
            .map_err(ImageError::step("make shared memory", image.pid))?
            .of(image))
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
            self.job.precopies.end(*pid);
        }
        for (pid, _) in &departing[..deputies] {
            self.attempt(*pid, "take it back", |tracer| {
                tracer.bring_back(*pid, &Reason::GroupChanged)
            });
        }
        self.keep_group(&departing[deputies..], failed);
    }
}
