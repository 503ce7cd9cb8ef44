//! Work that a worker has left for the tracer at the next stop of a thread.

use std::sync::Arc;

use image::interrupted_calls::Unfinished;

use super::{Result, Tracer, own_filter, segments};
use crate::guest::{Errand, Thread};

impl Tracer {
    /// Does the `errands` of a stopped thread, which may be in a `wait`. Returns whether the caller is to resume it.
    pub(crate) fn run_errands(
        &mut self,
        outer: i32,
        thread: &Arc<Thread>,
        errands: Vec<Errand>,
        wait: Option<Unfinished>,
    ) -> Result<bool> {
        for errand in errands {
            let goes_on = match errand {
                Errand::Attach(attachment) => {
                    segments::attach(outer, thread, attachment)?;
                    // Home counts who has a segment attached.
                    self.supervisor.tell_unused_objects();
                    true
                }
                Errand::Remap(change) => self.watch_paged(outer, &thread.process, Some(change)),
                Errand::GiveDetails(at) => self.give_details(outer, thread, at, wait)?,
                Errand::Install(filter) => {
                    own_filter::install(outer, thread, filter).map(|()| true)?
                }
                Errand::Guard => self.guard(outer, thread).map(|()| true)?,
                Errand::WatchWrites => {
                    self.watch_writes(outer, &thread.process);
                    true
                }
                // `mind_suspension` takes it, after all others.
                Errand::Suspend(_) => true,
            };
            if !goes_on {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
