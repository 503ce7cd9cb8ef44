//! Huge pages for memory that has followed its process.
//!
//! userfaultfd puts only small pages in place, with which a program that reads large arrays at random
//! is much slower. The kernel would join them by itself, but only some MiB in a second.

use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};

use sys::huge_pages::{self, BYTES, Given};
use sys::pidfd;

use crate::page_runs;
use crate::schema::{Image, Mapping};

/// Memory of a process that would have huge pages if the process had filled it on this node.
pub struct HugePages {
    process: OwnedFd,
    ranges: Vec<Range<u64>>,
}

impl HugePages {
    /// Finds such memory of process `pid`, which was restored from `image`. `None`: it has none.
    pub(crate) fn of(image: &Image, pid: i32) -> Option<HugePages> {
        if image.later_bytes() < BYTES {
            return None;
        }
        let ranges = ranges(image, huge_pages::given());
        let process = pidfd::open(pid).ok().filter(|_| !ranges.is_empty())?;
        Some(HugePages { process, ranges })
    }

    /// Joins the pages. Call this while the userfaultfd is open: then the kernel leaves ranges with
    /// holes alone, so the process uses no more memory than before.
    pub fn join(self) {
        for range in self.ranges {
            // Small pages are only slower.
            let _ = huge_pages::collapse(self.process.as_fd(), range);
        }
    }
}

fn ranges(image: &Image, given: Given) -> Vec<Range<u64>> {
    let gets_them = |m: &&Mapping| match given {
        Given::Always => !m.advice.contains(&libc::MADV_NOHUGEPAGE),
        Given::OnAdvice => m.advice.contains(&libc::MADV_HUGEPAGE),
        Given::Never => false,
    };
    let mappings = image.mappings.iter().filter(gets_them);
    let mappings: Vec<_> = mappings
        .filter(|m| image.has_later(m))
        .map(Mapping::pages)
        .collect();
    page_runs::common(&mappings, &page_runs::united(&image.pages, &image.later))
        .iter()
        .map(|run| run.start.next_multiple_of(BYTES)..run.end() / BYTES * BYTES)
        .filter(|range| !range.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::PageRun;
    use crate::schema::tests::image;

    #[test]
    fn only_filled_memory_that_the_node_would_give_them_gets_huge_pages() {
        let mut image = image(&[]);
        image.mappings.truncate(1);
        (image.mappings[0].start, image.mappings[0].end) = (BYTES, 20 * BYTES);
        let runs = [(BYTES + 4096, 3 * 512), (9 * BYTES, 511), (12 * BYTES, 512)];
        image.later = runs.map(|(start, count)| PageRun { start, count }).into();
        let filled = [2 * BYTES..4 * BYTES, 12 * BYTES..13 * BYTES];
        assert_eq!(ranges(&image, Given::Always), filled);
        assert_eq!(ranges(&image, Given::OnAdvice), []);
        image.mappings[0].advice = vec![libc::MADV_HUGEPAGE];
        assert_eq!(ranges(&image, Given::OnAdvice), filled);
        assert_eq!(ranges(&image, Given::Never), []);
        image.mappings[0].advice = vec![libc::MADV_NOHUGEPAGE];
        assert_eq!(ranges(&image, Given::Always), []);
    }
}
