//! Memory that is copied home before its process migrates: [`crate::migration::precopy`].

use std::sync::Arc;
use std::sync::mpsc::Sender;

use image::precopy::dirty_tracker::Tracker;
use image::precopy::resident_bytes;
use paging::precopy::Outgoing;
use protocol::messages::control::{Before, Follow, ToHome};
use reasons::Reason;
use sys::userfault::watches_writes;

use crate::guest::Process;
use crate::guest::phase::Phase;
use crate::migration::precopy;
use crate::tracer::Tracer;
use crate::tracer::body::Body;

/// Memory that is being copied home, under the number that home has given.
pub(crate) struct Preceding {
    pub(crate) number: u64,
    pub(crate) outgoing: Arc<Outgoing>,
}

impl Tracer {
    /// All threads of a process are stopped: asks home for room if pre-copy is allowed and
    /// worthwhile. Returns whether the process waits for the answer.
    pub(crate) fn ask_for_room(&mut self, process: &Arc<Process>) -> bool {
        let (pid, outer) = (process.pid, process.outer);
        let Some(body) = self.bodies.get_mut(&pid) else {
            return false;
        };
        // A process that waits for a call that works only at home would do nothing meanwhile.
        let Before::May(Follow { number, bytes_min }) = body.departure.recall.apart.before else {
            return false;
        };
        if body.precopy.is_some() {
            return true;
        }
        // A process that is owed a signal must receive it, at home, before it does anything else.
        let is_to_come = body.departure.needs_home || process.signals.is_owed();
        if is_to_come || !watches_writes() || resident_bytes(outer.raw()) < bytes_min {
            return false;
        }
        body.enter(Phase::Stopped);
        // Smaller mappings travel with the image.
        let outgoing = match Tracker::begin(outer.raw(), bytes_min / 4) {
            Ok(tracker) => Arc::new(Outgoing::new(outer.raw(), tracker)),
            Err(why) => {
                tracing::debug!("memory of process {pid} is not pre-copied home: {why}");
                return false;
            }
        };
        if let Err(error) = precopy::send_home(&self.supervisor, process, number, &outgoing) {
            tracing::warn!("memory of process {pid} cannot be pre-copied home: {error}");
            return false;
        }
        body.precopy = Some(Preceding { number, outgoing });
        true
    }

    /// Home has answered whether it has room for memory of a process. If so, the process resumes
    /// here while its memory is copied; otherwise it migrates at once.
    pub(crate) fn precede(&mut self, pid: i32, number: u64, goes_on: Option<Sender<()>>) {
        let may = |body: &&mut Body| {
            let before = body.departure.recall.apart.before;
            body.phase() == Phase::Stopped
                && matches!(before, Before::May(follow) if follow.number == number)
        };
        let Some(body) = self.bodies.get_mut(&pid).filter(may) else {
            return;
        };
        // One of its threads may need to migrate by now.
        let Some(goes_on) = goes_on.filter(|_| !body.departure.needs_home) else {
            body.departure.recall.apart.before = Before::None;
            body.end_precopy();
            return self.leave_if_still(pid);
        };
        let body = body.process.body;
        self.tell(&ToHome::Precedes { body, number });
        self.remain(pid, &Reason::Precopy);
        // Ignore the error: the runtime ends.
        let _ = goes_on.send(());
    }
}

impl Body {
    /// Returns its pre-copied memory, if home has that.
    pub(super) fn preceded(&self) -> Option<&Preceding> {
        let before = self.departure.recall.apart.before;
        self.precopy
            .as_ref()
            .filter(|preceding| before == Before::Are(preceding.number))
    }
}
