//! Snapshots: an image for home leaves out the pages that were not written since the last one.

use std::collections::HashMap;

use image::Image;
use image::page_runs;
use image::postcopy::source::Source;
use image::precopy::dirty_tracker::Tracker;
use image::schema::{PAGE_BYTES, PageRun};
use protocol::messages::control::Before;
use sys::userfault::watches_writes;

use crate::host_tid::HostTid;
use crate::tracer::body::Body;

/// Smaller mappings are not tracked, nor are those of files and the stack. Their pages are compared instead.
const WATCHED_BYTES_MIN: u64 = 16 << 10;
/// With more bytes to compare, most have been written, and all are sent.
const COMPARED_BYTES_MAX: u64 = 32 << 20;

/// The last snapshot of a process.
pub(crate) struct Baseline {
    tracker: Tracker,
    number: u64,
    /// Those of its pages that the tracker has not seen written.
    clean: Vec<PageRun>,
    /// Of the pages that it had to compare, by address.
    digests: HashMap<u64, blake3::Hash>,
}

/// What home has asked of a snapshot.
struct Asked {
    /// Number of the last one that home has.
    since: u64,
    number: u64,
    bytes_max: u64,
}

impl Body {
    /// Begins to track the writes of the stopped process, which is about to be captured for its first snapshot.
    pub(super) fn track_writes(&mut self) {
        if self.baseline.is_some() || !watches_writes() {
            return;
        }
        match Tracker::begin(self.process.outer.raw(), WATCHED_BYTES_MIN) {
            Ok(tracker) => {
                self.baseline = Some(Baseline {
                    tracker,
                    number: 0,
                    clean: Vec::new(),
                    digests: HashMap::new(),
                })
            }
            Err(why) => {
                tracing::debug!("snapshots of process {} are whole: {why}", self.process.pid)
            }
        }
    }

    fn asked_snapshot(&self) -> Option<Asked> {
        match self.departure.recall.apart.before {
            Before::Unchanged {
                since,
                number,
                bytes_max,
                ..
            } => Some(Asked {
                since,
                number,
                bytes_max,
            }),
            _ => None,
        }
    }

    /// Finds the pages that the process has written since the last call, if home has asked for a snapshot.
    pub(super) fn find_written(&mut self) {
        if let Some(asked) = self.asked_snapshot()
            && let Some(baseline) = &mut self.baseline
        {
            if baseline.number != asked.since {
                (baseline.clean, baseline.digests) = Default::default();
            }
            // An error means that the body has ended.
            let clean = baseline
                .tracker
                .renew(self.process.outer.raw(), WATCHED_BYTES_MIN);
            baseline.clean = page_runs::common(&baseline.clean, &clean.unwrap_or_default());
        }
    }

    /// Whether its `image` has more written pages than home wants.
    pub(super) fn is_too_large(&self, image: &Image) -> bool {
        let bytes = || match &self.baseline {
            Some(baseline) => page_runs::bytes(&page_runs::without(&image.pages, &baseline.clean)),
            None => image.page_bytes(),
        };
        self.asked_snapshot()
            .is_some_and(|asked| bytes() > asked.bytes_max)
    }

    /// Takes the pages that home has out of its `image`, which is the next baseline. Call [`find_written`](Self::find_written) first.
    pub(super) fn cut_unchanged(&mut self, image: &mut Image) {
        let Some(Asked { number, .. }) = self.asked_snapshot() else {
            return;
        };
        image.departure = number;
        let Some(baseline) = &mut self.baseline else {
            return;
        };
        let clean = std::mem::replace(&mut baseline.clean, image.pages.clone());
        let suspects = page_runs::without(&image.pages, &clean);
        let unchanged = page_runs::united(&clean, &baseline.compare(self.process.outer, &suspects));
        baseline.number = number;
        image.before = page_runs::common(&image.pages, &unchanged);
        image.pages = page_runs::without(&image.pages, &unchanged);
    }
}

impl Baseline {
    /// Returns those of the pages `suspects` of process `outer` that were suspected last time too, and are the same.
    fn compare(&mut self, outer: HostTid, suspects: &[PageRun]) -> Vec<PageRun> {
        let former = std::mem::take(&mut self.digests);
        let (mut same, mut contents) = (Vec::<PageRun>::new(), Vec::new());
        if page_runs::bytes(suspects) > COMPARED_BYTES_MAX {
            return same;
        }
        let mut source = Source::new(outer.raw(), suspects);
        // An error means that the body has ended.
        while source.contents(&mut contents).unwrap_or(false) {}
        let addresses = suspects
            .iter()
            .flat_map(|run| (run.start..run.end()).step_by(PAGE_BYTES as usize));
        for (at, page) in addresses.zip(contents.chunks_exact(PAGE_BYTES as usize)) {
            let digest = blake3::hash(page);
            self.digests.insert(at, digest);
            match same.last_mut() {
                _ if former.get(&at) != Some(&digest) => {}
                Some(last) if last.end() == at => last.count += 1,
                _ => same.push(PageRun {
                    start: at,
                    count: 1,
                }),
            }
        }
        same
    }
}
