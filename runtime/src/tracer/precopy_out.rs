//! Memory that is copied home before its process migrates: [`crate::migration::precopy`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;

use image::precopy::dirty_tracker::Tracker;
use image::precopy::resident_bytes;
use paging::precopy::Outgoing;
use protocol::messages::control::{Before, Follow, ToHome};
use sys::userfault::watches_writes;

use super::Tracer;
use super::departure::Leaving;
use crate::guest::Process;
use crate::migration::precopy;

/// Memory that is being copied home, under the number that home has given.
pub(super) struct Preceding {
    pub(super) number: u64,
    pub(super) outgoing: Arc<Outgoing>,
}

impl Tracer {
    /// All threads of a process are stopped: asks home for room if pre-copy is allowed and
    /// worthwhile. Returns whether the process waits for the answer.
    pub(super) fn asks_for_room(&mut self, process: &Arc<Process>) -> bool {
        let (pid, outer) = (process.pid, process.outer);
        let Some(leaving) = self.leaving.get_mut(&pid) else {
            return false;
        };
        // A process that waits for a call that works only at home would do nothing meanwhile.
        let Before::May(Follow { number, bytes_min }) = leaving.apart.before else {
            return false;
        };
        if self.preceding.contains_key(&pid) {
            return true;
        }
        // A process that is owed a signal must receive it, at home, before it does anything else.
        let is_to_come = leaving.asks || process.is_owed_signal.load(Ordering::SeqCst);
        if is_to_come || !watches_writes() || resident_bytes(outer) < bytes_min {
            return false;
        }
        // All threads have stopped: the time limit is over.
        leaving.since = None;
        process.captured.store(true, Ordering::SeqCst);
        // Smaller mappings travel with the image.
        let outgoing = match Tracker::begin(outer, bytes_min / 4) {
            Ok(tracker) => Arc::new(Outgoing::new(outer, tracker)),
            Err(why) => {
                tracing::debug!("memory of process {pid} is not pre-copied home: {why}");
                return false;
            }
        };
        if let Err(error) = precopy::send_home(&self.supervisor, process, number, &outgoing) {
            tracing::warn!("memory of process {pid} cannot be pre-copied home: {error}");
            return false;
        }
        let preceding = Preceding { number, outgoing };
        self.preceding.insert(pid, preceding);
        true
    }

    /// Home has answered whether it has room for memory of a process. If so, the process resumes
    /// here while its memory is copied; otherwise it migrates at once.
    pub(super) fn precede(&mut self, pid: i32, number: u64, goes_on: Option<Sender<()>>) {
        let may = |leaving: &&mut Leaving| {
            let before = leaving.apart.before;
            !leaving.sent && matches!(before, Before::May(follow) if follow.number == number)
        };
        let Some(leaving) = self.leaving.get_mut(&pid).filter(may) else {
            return;
        };
        // One of its threads may need to migrate by now.
        let Some(goes_on) = goes_on.filter(|_| !leaving.asks) else {
            leaving.apart.before = Before::None;
            self.end_preceding(pid);
            return self.leave_if_still(pid);
        };
        self.supervisor.home.tell(&ToHome::Precedes { pid, number });
        self.remain(pid, "its memory is copied first");
        // Ignore the error: the runtime ends.
        let _ = goes_on.send(());
    }

    /// Ends the pre-copy of process `pid`.
    pub(super) fn end_preceding(&mut self, pid: i32) {
        if let Some(preceding) = self.preceding.remove(&pid) {
            preceding.outgoing.end();
        }
    }

    /// Returns the pre-copied memory of process `pid`, if home has it.
    pub(super) fn preceded(&self, pid: i32) -> Option<&Preceding> {
        let apart = self.leaving.get(&pid)?.apart;
        let is_there = |preceding: &&Preceding| apart.before == Before::Are(preceding.number);
        self.preceding.get(&pid).filter(is_there)
    }
}
