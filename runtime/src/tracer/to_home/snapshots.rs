//! Snapshots: an image for home leaves out the pages that were not written since the last one.

use std::collections::{BTreeSet, HashMap};

use image::Image;
use image::page_runs;
use image::postcopy::source::Source;
use image::precopy::dirty_tracker::Tracker;
use image::schema::{PAGE_BYTES, PageRun};
use protocol::messages::control::Before;
use sys::userfault::watches_writes;

use crate::guest::phase::Phase;
use crate::guest::{HostTid, Process};
use crate::tracer::Tracer;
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

impl Tracer {
    /// Tracks the writes of a stopped process, which is about to be captured, if home keeps its snapshots.
    pub(crate) fn track_writes(&mut self, process: &Process) {
        let is_due = self.supervisor.survive && watches_writes();
        let Some(body) = self
            .bodies
            .get_mut(&process.pid)
            .filter(|body| is_due && body.baseline.is_none())
        else {
            return;
        };
        match Tracker::begin(process.outer.raw(), WATCHED_BYTES_MIN) {
            Ok(tracker) => {
                body.baseline = Some(Baseline {
                    tracker,
                    number: 0,
                    clean: Vec::new(),
                    digests: HashMap::new(),
                })
            }
            Err(why) => tracing::debug!("snapshots of process {} are whole: {why}", process.pid),
        }
    }

    /// Returns the processes that are captured with `process`, itself included, in the order of their pids.
    pub(super) fn group_of(&self, process: &Process) -> Vec<i32> {
        let mut group = BTreeSet::from([process.pid]);
        group.extend(self.sharers(process));
        let is_paged = |of: &Process| {
            of.apart()
                .is_some_and(|apart| !apart.areas(of.outer, 0, u64::MAX).is_empty())
        };
        let stays = |body: &Body| {
            matches!(
                body.departure.recall.apart.before,
                Before::Unchanged { stays: true, .. }
            )
        };
        let mut members = group.iter().filter_map(|pid| self.bodies.get(pid));
        if members.any(|body| stays(body) && is_paged(&body.process)) {
            let can_join = |body: &&Body| body.phase() < Phase::Stopping || stays(body);
            for body in self
                .bodies
                .values()
                .filter(can_join)
                .filter(|body| is_paged(&body.process))
            {
                group.insert(body.process.pid);
                group.extend(self.sharers(&body.process));
            }
        }
        group.into_iter().collect()
    }

    fn baseline(&mut self, pid: i32) -> Option<&mut Baseline> {
        self.bodies.get_mut(&pid)?.baseline.as_mut()
    }

    /// Returns what home has asked of the snapshot of process `pid`: the number of its last one, of this one, and most bytes.
    fn asked_snapshot(&self, pid: i32) -> Option<(u64, u64, u64)> {
        match self.bodies.get(&pid)?.departure.recall.apart.before {
            Before::Unchanged {
                since,
                number,
                bytes_max,
                ..
            } => Some((since, number, bytes_max)),
            _ => None,
        }
    }

    /// Finds the pages that `process` has written since the last call, if home has asked for a snapshot.
    pub(crate) fn find_written(&mut self, process: &Process) {
        if let Some((since, ..)) = self.asked_snapshot(process.pid)
            && let Some(baseline) = self.baseline(process.pid)
        {
            if baseline.number != since {
                (baseline.clean, baseline.digests) = Default::default();
            }
            // An error means that the body has ended.
            let clean = baseline
                .tracker
                .renew(process.outer.raw(), WATCHED_BYTES_MIN);
            baseline.clean = page_runs::common(&baseline.clean, &clean.unwrap_or_default());
        }
    }

    /// Whether `image` of process `pid` has more written pages than home wants.
    pub(crate) fn is_too_large(&self, pid: i32, image: &Image) -> bool {
        let body = self.bodies.get(&pid);
        let bytes = || match body.and_then(|body| body.baseline.as_ref()) {
            Some(baseline) => page_runs::bytes(&page_runs::without(&image.pages, &baseline.clean)),
            None => image.page_bytes(),
        };
        self.asked_snapshot(pid)
            .is_some_and(|(.., bytes_max)| bytes() > bytes_max)
    }

    /// Takes the pages that home has out of the image of `process`, which is the next baseline. Call
    /// [`find_written`](Self::find_written) first.
    pub(crate) fn cut_unchanged(&mut self, process: &Process, image: &mut Image) {
        let Some((_, number, _)) = self.asked_snapshot(process.pid) else {
            return;
        };
        image.departure = number;
        let Some(baseline) = self.baseline(process.pid) else {
            return;
        };
        let clean = std::mem::replace(&mut baseline.clean, image.pages.clone());
        let suspects = page_runs::without(&image.pages, &clean);
        let unchanged = page_runs::united(&clean, &baseline.compare(process.outer, &suspects));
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
