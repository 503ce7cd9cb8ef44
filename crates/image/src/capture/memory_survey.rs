//! Reads mappings and written pages of a stopped process from /proc.
//!
//! The kernel walks all page tables for the flags of mappings, and again for the written pages:
//! tens of milliseconds for each GiB of small pages. So the flags are read while the threads are
//! captured, and the pages afterwards.

use std::collections::HashMap;
use std::io;

use crate::capture::maps::{self, Line};
use crate::capture::pagemap::{PageMap, Written};

/// Mappings from this size on are read by a separate thread.
const LARGE_BYTES: u64 = 16 << 20;

/// Memory as /proc shows it.
pub(crate) struct Survey {
    /// All mappings, with their flags.
    pub(crate) lines: Vec<Line>,
    /// Written pages of large private mappings, by their start.
    written: HashMap<u64, io::Result<Written>>,
}

impl Survey {
    /// A survey that looks pages up on demand.
    pub(crate) fn of(lines: Vec<Line>) -> Survey {
        Survey {
            lines,
            written: HashMap::new(),
        }
    }

    /// [`PageMap::written`] of a mapping of the survey.
    ///
    /// # Errors
    /// As [`PageMap::written`].
    pub(crate) fn written(&mut self, page_map: &PageMap, line: &Line) -> io::Result<Written> {
        match self.written.remove(&line.start) {
            Some(runs) => runs,
            None => page_map.written(line),
        }
    }
}

/// Surveys stopped process `pid`, whose mappings are `lines`, while the caller does `meanwhile`.
pub(crate) fn during<R>(
    pid: i32,
    lines: &[Line],
    meanwhile: impl FnOnce() -> R,
) -> (R, io::Result<Survey>) {
    let is_large =
        |line: &&Line| !line.shared && line.inode == 0 && line.end - line.start >= LARGE_BYTES;
    let large = lines.iter().filter(is_large);
    if large.clone().next().is_none() {
        let done = meanwhile();
        return (done, maps::read_with_flags(pid).map(Survey::of));
    }
    std::thread::scope(|scope| {
        let flags = scope.spawn(|| maps::read_with_flags(pid));
        // The caller's work before the written pages: with a busy thread on every processor, each
        // call that a thread of the process makes would have to wait for its turn.
        let done = meanwhile();
        let written = PageMap::of(pid).map(|page_map| {
            let runs = |line: &Line| (line.start, page_map.written(line));
            large.map(runs).collect()
        });
        let failed = |_| Err(io::Error::other("a thread failed"));
        let range = |line: &Line| (line.start, line.end);
        let survey = flags.join().unwrap_or_else(failed).and_then(|found| {
            // The caller's calls may have mapped a page for a moment.
            let is_same = found.iter().map(range).eq(lines.iter().map(range));
            let lines = if is_same {
                found
            } else {
                maps::read_with_flags(pid)?
            };
            let written = written?;
            Ok(Survey { lines, written })
        });
        (done, survey)
    })
}
