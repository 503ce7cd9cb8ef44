//! Work that a worker has left for the tracer at the next stop of a thread.

use std::sync::Arc;

use image::interrupted_calls::Unfinished;

use super::{Result, Tracer, own_filter, segments};
use crate::guest::{Task, Thread};

impl Tracer {
    /// Does the `tasks` of a stopped thread, which may be in a `wait`. Returns whether the caller is to resume it.
    pub(crate) fn run_tasks(
        &mut self,
        thread: &Arc<Thread>,
        tasks: Vec<Task>,
        wait: Option<Unfinished>,
    ) -> Result<bool> {
        for task in tasks {
            let goes_on = match task {
                Task::Attach(attachment) => {
                    segments::attach(thread, attachment)?;
                    // Home counts who has a segment attached.
                    self.supervisor.shared_memory.tell_unused();
                    true
                }
                Task::Remap(change) => {
                    self.watch_paged(thread.outer, &thread.process, Some(change))
                }
                Task::GiveDetails(at) => self.give_details(thread, at, wait)?,
                Task::Install(filter) => own_filter::install(thread, filter).map(|()| true)?,
                Task::Guard => self.guard(thread).map(|()| true)?,
                Task::WatchWrites => {
                    self.watch_writes(thread.outer, &thread.process);
                    true
                }
                // `Suspensions::check` takes it, after all others.
                Task::Suspend(_) => true,
            };
            if !goes_on {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
