//! Pre-copy to home, as the tracer sees it: [`crate::migration::to_home::precopy`].

use std::sync::Arc;

use image::Image;
use image::page_runs;
use image::precopy::Came;
use protocol::messages::control::{Before, Follow};

use crate::migration::to_home::precopy::Approach;
use crate::process::deputy::Deputy;
use crate::tracer::phases::Purpose;
use crate::tracer::table::{Phase, Process};

use crate::tracer::Tracer;

impl Tracer {
    /// Decides whether the memory of process `pid` is copied before its host is asked for its
    /// image. It is where it cannot follow the process, or where the user prefers that.
    pub(in crate::tracer) fn precopy_in_for(&mut self, pid: i32, deputy: &Arc<Deputy>) -> Before {
        let Some(recall) = self.processes.recall_mut(pid) else {
            return Before::None;
        };
        if let Some(approach) = &recall.precopy {
            return Before::Are(approach.number);
        }
        let is_better = self.job.setup.pre_copy || recall.offer.is_none();
        if !recall.can_wait || !is_better {
            return Before::None;
        }
        let number = self.job.next_placement();
        let (reason, to) = (recall.purpose.reason.clone(), recall.purpose.to.clone());
        let approach = Arc::new(Approach::new(number, reason, to, deputy));
        self.job.approaches.begin(pid, &approach);
        recall.precopy = Some(approach);
        Before::May(Follow {
            number,
            bytes_min: self.job.later_bytes_min,
        })
    }

    /// A recalled process resumes on its host while its memory is copied; unless it has to come at
    /// once by now.
    pub(in crate::tracer) fn begin_precopy_in(&mut self, pid: i32, number: u64) {
        let recall = self.processes.recall(pid);
        let approach = recall.and_then(|recall| recall.precopy.clone());
        let Some(approach) = approach.filter(|approach| approach.number == number) else {
            return;
        };
        let next = Phase::PrecopyIn(approach);
        let recall = self.processes.end_recall(pid, next, "its host copies it");
        let Some(recall) = recall else {
            return;
        };
        self.resume_on_host(pid, &recall.stops);
        if recall.can_wait {
            return;
        }
        self.cancel(pid, &recall.purpose.reason);
        self.recall_home(pid, recall.purpose.reason, recall.purpose.binds);
    }

    /// Recalls a process whose memory has been copied.
    pub(in crate::tracer) fn precopy_in_over(&mut self, pid: i32, number: u64) {
        let approach = match self.processes.get(pid).map(Process::phase) {
            Some(Phase::PrecopyIn(approach)) if approach.number == number => Arc::clone(approach),
            _ => return,
        };
        if let Some(Err(why)) = approach.to.as_ref().map(|to| to.check()) {
            self.cancel(pid, &why);
            return self.stayed(pid, why);
        }
        self.recall_now(
            pid,
            Purpose::new(approach.reason.clone(), approach.to.clone()),
        );
    }

    /// Ends the pre-copy of a process whose image is here. Returns what has been copied.
    pub(in crate::tracer) fn take_precopied(&self, image: &Image) -> Came {
        let recall = self.processes.recall(image.pid);
        let Some(approach) = recall.and_then(|recall| recall.precopy.as_ref()) else {
            return Came::default();
        };
        let came = approach.close();
        if approach.number != image.departure {
            return Came::default();
        }
        let (pid, bytes) = (image.pid, page_runs::bytes(&image.before));
        tracing::info!("{} KiB of process {pid} have come ahead of it", bytes >> 10);
        came
    }

    /// Cancels the pre-copy of process `pid` to home, and drops what has come.
    pub(in crate::tracer) fn cancel_precopy_in(&self, pid: i32, approach: Arc<Approach>) {
        self.job.approaches.end(pid);
        approach.give_up(&self.job.memory);
    }
}
