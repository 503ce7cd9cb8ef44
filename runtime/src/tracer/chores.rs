//! Work that a worker has left for the tracer at the next stop of a thread.

use std::sync::Arc;

use image::interrupted_calls::Unfinished;

use super::{Result, Tracer, own_filter, segments};
use crate::guest::{Chore, Thread};

impl Tracer {
    /// Does the `chores` of a stopped thread, which may be in a `wait`. Returns whether the caller is to resume it.
    pub(crate) fn run_chores(
        &mut self,
        thread: &Arc<Thread>,
        chores: Vec<Chore>,
        wait: Option<Unfinished>,
    ) -> Result<bool> {
        for chore in chores {
            let goes_on = match chore {
                Chore::Attach(attachment) => {
                    segments::attach(thread, attachment)?;
                    // Home counts who has a segment attached.
                    self.supervisor.shared_memory.tell_unused();
                    true
                }
                Chore::Remap(change) => {
                    self.watch_paged(thread.outer, &thread.process, Some(change))
                }
                Chore::GiveDetails(at) => self.give_details(thread, at, wait)?,
                Chore::Install(filter) => own_filter::install(thread, filter).map(|()| true)?,
                Chore::Guard => self.guard(thread).map(|()| true)?,
                Chore::WatchWrites => {
                    self.watch_writes(thread.outer, &thread.process);
                    true
                }
                // `Suspensions::check` takes it, after all others.
                Chore::Suspend(_) => true,
            };
            if !goes_on {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
