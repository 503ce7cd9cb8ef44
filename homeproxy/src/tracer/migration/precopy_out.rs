//! Pre-copy to a host, as the tracer sees it: [`crate::migration::to_host::precopy`].

use std::sync::Arc;
use std::time::Duration;

use image::ImageError;
use image::precopy::dirty_tracker::Tracker;
use image::precopy::resident_bytes;
use node::api::job::Sharers;
use protocol::messages::control::ToHost;
use reasons::Reason;
use sys::userfault::watches_writes;

use crate::hosts::Host;
use crate::migration::to_host::precopy::{Precopy, has_direct_files};
use crate::tracer::phases::Goal;
use crate::tracer::table::Phase;
use crate::tracer::{Step, Tracer};

/// Longest time that a host may take without any progress.
const SILENCE_MAX: Duration = Duration::from_secs(10);

impl Tracer {
    /// Returns whether the memory of process `pid` is copied to `to` before it migrates: where it
    /// cannot follow the process, or where the user prefers that.
    pub(in crate::tracer) fn is_precopied(&self, pid: i32, to: &Host) -> bool {
        (self.job.setup.pre_copy || !to.takes_pages_later())
            && watches_writes()
            && resident_bytes(pid) >= self.job.later_bytes_min
            && !has_direct_files(pid)
            && !self.job.templates.cover(pid, to)
    }

    /// Lets a process that is being stopped for a pre-copy leave without one.
    pub(in crate::tracer) fn skip_precopy_out(&mut self, pid: i32) {
        if let Some(stopping) = self.processes.stopping_mut(pid)
            && let Goal::Precopy(to) = &stopping.goal
        {
            stopping.goal = Goal::Leave(Arc::clone(to), None);
        }
    }

    /// Whether a stopped process begins its pre-copy before those that share its memory are stopped. That serves only one that
    /// leaves them behind.
    pub(in crate::tracer) fn is_precopied_apart(&self, pid: i32) -> bool {
        let goal = self.processes.stopping(pid).map(|it| &it.goal);
        let awaits = |phase: &Phase| phase.stopping().is_some_and(|it| it.with.contains(&pid));
        matches!(goal, Some(Goal::Precopy(to)) if !to.is_near())
            && self
                .processes
                .get(pid)
                .is_some_and(|it| it.split.sharers != Sharers::Together)
            && self.processes.busy_in(awaits).is_empty()
    }

    /// Tracks what a stopped process writes from now on; `None` if it is not stopped for a pre-copy.
    pub(in crate::tracer) fn track_writes(&self, pid: i32) -> Option<Result<Tracker, ImageError>> {
        let Goal::Precopy(_) = self.processes.stopping(pid)?.goal else {
            return None;
        };
        // Smaller mappings travel with the image.
        let tracker = Tracker::begin(pid, self.job.later_bytes_min / 4);
        Some(tracker.inspect_err(|why| {
            tracing::debug!("memory of process {pid} does not go ahead of it: {why}")
        }))
    }

    /// Notifies host `to` of the memory that `tracker` watches.
    pub(in crate::tracer) fn begin_precopy_out(
        &mut self,
        pid: i32,
        to: &Arc<Host>,
        tracker: Tracker,
    ) {
        let departure = self.job.next_placement();
        let copy = Arc::new(Precopy::new(pid, departure, to, tracker));
        self.job.precopies.begin(&copy);
        self.limit_silence(&copy);
        self.processes
            .enter(pid, Phase::PrecopyOut(copy), "its host makes room for it");
        to.tell(&ToHost::Prepare { pid, departure });
    }

    /// Stops a process whose memory has been copied, or cannot be, so that it leaves.
    pub(in crate::tracer) fn precopy_out_over(
        &mut self,
        copy: &Arc<Precopy>,
        result: Result<(), String>,
    ) {
        let pid = copy.pid;
        let current = self
            .processes
            .get(pid)
            .and_then(|process| process.phase().precopy_out());
        if !current.is_some_and(|current| Arc::ptr_eq(current, copy)) {
            return;
        }
        let to = Arc::clone(&copy.to);
        let mut precopy = Some(Arc::clone(copy));
        if let Err(why) = result {
            tracing::info!("memory of process {pid} does not go ahead of it: {why}");
            self.cancel_precopy_out(pid);
            precopy = None;
        }
        match self.may_migrate_out(pid, &to) {
            Ok(()) => self.stop_all(pid, Goal::Leave(to, precopy)),
            Err(why) => {
                self.cancel_precopy_out(pid);
                self.stayed(pid, why);
            }
        }
    }

    /// Cancels the pre-copy of a process at home: it takes its memory along, if it still leaves.
    pub(in crate::tracer) fn cancel_precopy_out(&mut self, pid: i32) {
        self.job.precopies.end(pid);
        let process = self.processes.get(pid);
        if process
            .and_then(|process| process.phase().precopy_out())
            .is_some()
        {
            self.processes.settle(pid, "the pre-copy is cancelled");
        } else if let Some(stopping) = self.processes.stopping_mut(pid)
            && let Goal::Leave(_, precopy) = &mut stopping.goal
        {
            *precopy = None;
        }
    }

    /// Cancels every pre-copy to a host that is lost. A process that is being stopped already finds
    /// out when it is to leave.
    pub(in crate::tracer) fn cancel_precopies_to(&mut self, host: &Arc<Host>, why: &Reason) {
        let goes_there = |phase: &Phase| {
            let copy = phase.precopy_out();
            copy.is_some_and(|copy| Arc::ptr_eq(&copy.to, host))
        };
        for pid in self.processes.busy_in(goes_there) {
            self.cancel_precopy_out(pid);
            self.stayed(pid, why.clone());
        }
    }

    /// Ends a pre-copy when its host has done nothing for too long.
    fn limit_silence(&mut self, copy: &Arc<Precopy>) {
        let watched = Arc::downgrade(copy);
        let check = Step::of(copy.pid, move |tracer| {
            match watched.upgrade() {
                Some(copy) if copy.last().elapsed() < SILENCE_MAX => tracer.limit_silence(&copy),
                Some(copy) => {
                    tracer.precopy_out_over(&copy, Err("its host does not take it".to_owned()))
                }
                None => {}
            }
            Ok(())
        });
        self.agenda.surely_at(copy.last() + SILENCE_MAX, check);
    }
}
