//! Guests whose writes into shared objects are watched: [`crate::files::shared_objects`].

use image::ImageError;
use image::capture::maps;
use image::inject::Loan;
use image::precopy::dirty_tracker;
use sys::userfault::WriteWatch;

use super::Tracer;
use crate::guest::Process;

impl Tracer {
    /// Begins to watch what `process` writes into shared objects. Its thread `outer` is stopped behind a
    /// call.
    pub(crate) fn watch_writes(&self, outer: i32, process: &Process) {
        let log =
            |error: &ImageError| tracing::debug!("no watch for process {}: {error}", process.pid);
        let make = || watch(outer, process).inspect_err(log).ok();
        self.supervisor.objects.watch(process.outer, make);
    }
}

fn watch(outer: i32, process: &Process) -> Result<WriteWatch, ImageError> {
    let lines = maps::read(process.outer);
    let lines = lines.map_err(ImageError::step("read the mappings", process.outer))?;
    let mut loan = Loan::of(process.outer, &lines)?;
    // Workers know such calls, and let them pass.
    loan.from_nowhere = true;
    dirty_tracker::watch(process.outer, outer, loan)
}
