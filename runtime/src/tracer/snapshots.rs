//! Snapshots: an image for home leaves out the pages that were not written since the last one.

use image::page_runs;
use image::precopy::dirty_tracker::Tracker;
use image::precopy::split_before;
use image::schema::PageRun;
use image::{Image, ImageError};
use protocol::messages::control::Before;
use sys::userfault::watches_writes;

use super::Tracer;
use crate::guest::Process;

/// Smaller mappings travel with every snapshot.
const WATCHED_BYTES_MIN: u64 = 16 << 10;

/// The last snapshot of a process.
pub(super) struct Baseline {
    tracker: Tracker,
    /// Its number, and its pages.
    sent: Option<(u64, Vec<PageRun>)>,
}

impl Tracer {
    /// Tracks the writes of a stopped process, which is about to be captured, if home keeps its snapshots.
    pub(super) fn track_writes(&mut self, process: &Process) -> Result<(), ImageError> {
        if !self.supervisor.survive
            || self.baselines.contains_key(&process.pid)
            || !watches_writes()
        {
            return Ok(());
        }
        match Tracker::begin(process.outer, WATCHED_BYTES_MIN) {
            Ok(tracker) => drop(self.baselines.insert(
                process.pid,
                Baseline {
                    tracker,
                    sent: None,
                },
            )),
            Err(ended @ ImageError::Ended { .. }) => return Err(ended),
            Err(why) => tracing::debug!("snapshots of process {} are whole: {why}", process.pid),
        }
        Ok(())
    }

    /// Takes the pages that home has out of the image of `process`, which is the next baseline.
    pub(super) fn cut_unchanged(&mut self, process: &Process, image: &mut Image) {
        let before = self
            .leaving
            .get(&process.pid)
            .map(|leaving| leaving.apart.before);
        let Some(Before::Unchanged { since, number }) = before else {
            return;
        };
        image.departure = number;
        let Some(baseline) = self.baselines.get_mut(&process.pid) else {
            return;
        };
        let last = baseline.sent.take().filter(|(last, _)| *last == since);
        // An error means that the body has ended.
        if let Ok(clean) = baseline.tracker.renew(process.outer, WATCHED_BYTES_MIN) {
            baseline.sent = Some((number, image.pages.clone()));
            if let Some((_, pages)) = last {
                split_before(image, &page_runs::common(&pages, &clean));
            }
        }
    }
}
