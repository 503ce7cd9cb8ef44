//! Guests whose writes into shared objects are watched: [`crate::shared_objects`].

use image::ImageError;
use image::precopy::dirty_tracker;

use super::Tracer;
use super::injection::loan;
use crate::guest::Process;
use crate::host_tid::HostTid;

impl Tracer {
    /// Begins to watch what `process` writes into shared objects. Its thread `outer` is stopped behind a
    /// call.
    pub(crate) fn watch_writes(&self, outer: HostTid, process: &Process) {
        let log =
            |error: &ImageError| tracing::debug!("no watch for process {}: {error}", process.pid);
        let watch = |loan| dirty_tracker::watch(process.outer.raw(), outer.raw(), loan);
        let make = || loan(outer, true).and_then(watch).inspect_err(log).ok();
        self.supervisor
            .shared_memory
            .objects
            .watch(process.outer, make);
    }
}
