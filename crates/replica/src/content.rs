//! The content of a file that the job has changed: a version of home, overlaid with a spool file on the host's disk.

use std::ops::Range;

use rangemap::RangeSet;

use crate::attr::Version;
use crate::log::Step;
use crate::messages::{Change, Seen};

/// The unit in which content is fetched and cached: what the kernel reads ahead.
pub const CHUNK_BYTES: u64 = 128 << 10;

/// Names a spool file. Its bytes are at their offsets in the job's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SpoolId(pub u64);

/// Where a part of a file is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extent {
    /// In this version at home, or in the cache.
    Home(Version, Range<u64>),
    /// In a spool file.
    Spool(SpoolId, Range<u64>),
    /// Nowhere: it is a hole.
    Hole(Range<u64>),
}

#[derive(Debug, Default)]
pub(crate) struct Content {
    /// Home's version, and how much of it no truncation has removed.
    base: Option<(Version, u64)>,
    pub(crate) spool: Option<SpoolId>,
    /// The ranges that the spool file has.
    written: RangeSet<u64>,
    /// Their bytes beyond the base.
    added_bytes: u64,
    punched: RangeSet<u64>,
    unsent: Unsent,
}

/// What home has not been sent.
#[derive(Debug, Default)]
struct Unsent {
    /// The smallest size that the file has been truncated to.
    truncated: Option<u64>,
    /// Ranges that were written or punched.
    ranges: RangeSet<u64>,
    /// Whether anything but appends has happened.
    has_overwrites: bool,
    /// Whether home has lost the base.
    lacks_base: bool,
}

fn clipped(ranges: &RangeSet<u64>, to: &Range<u64>) -> Vec<Range<u64>> {
    let clip = |range: &Range<u64>| range.start.max(to.start)..range.end.min(to.end);
    ranges.overlapping(to).map(clip).collect()
}

fn bytes(ranges: &RangeSet<u64>) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

impl Content {
    pub(crate) fn of(version: Version) -> Content {
        Content {
            base: Some((version, version.size)),
            ..Content::default()
        }
    }

    pub(crate) fn base(&self) -> Option<Version> {
        self.base.map(|(version, _)| version)
    }

    fn base_bytes(&self) -> u64 {
        self.base.map_or(0, |(_, bytes)| bytes)
    }

    /// Whether a read may need home.
    pub(crate) fn needs_home(&self) -> bool {
        self.base_bytes() > 0
    }

    /// Returns the bytes that are no holes, at most.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.base_bytes() + self.added_bytes
    }

    /// Returns the bytes in a `range` that have been written beyond the base.
    fn added_in(&self, range: &Range<u64>) -> u64 {
        let beyond = range.start.max(self.base_bytes())..range.end;
        let parts = (!beyond.is_empty()).then(|| clipped(&self.written, &beyond));
        parts
            .iter()
            .flatten()
            .map(|part| part.end - part.start)
            .sum()
    }

    /// Returns the bytes of new blocks that a write of this `range` takes at home, at least.
    pub(crate) fn growth(&self, range: Range<u64>, block_bytes: u64) -> u64 {
        let beyond = range.start.max(self.base_bytes())..range.end;
        let blocks =
            |gap: Range<u64>| gap.end.div_ceil(block_bytes) - gap.start.div_ceil(block_bytes);
        match beyond.is_empty() {
            true => 0,
            false => self
                .written
                .gaps(&beyond)
                .map(blocks)
                .sum::<u64>()
                .saturating_mul(block_bytes),
        }
    }

    pub(crate) fn unsent_bytes(&self) -> u64 {
        bytes(&self.unsent.ranges)
    }

    /// Whether nothing but appends has happened since content was last sent.
    pub(crate) fn has_only_appends(&self) -> bool {
        !self.unsent.has_overwrites
    }

    /// Returns the parts of a range that is not empty, in order.
    pub(crate) fn extents(&self, range: Range<u64>) -> Vec<Extent> {
        let mut parts = Vec::new();
        let mut at = range.start;
        let end = range.end..range.end;
        for written in clipped(&self.written, &range).into_iter().chain([end]) {
            if at < written.start {
                self.unwritten(at..written.start, &mut parts);
            }
            at = written.end;
            parts.extend(
                self.spool
                    .filter(|_| !written.is_empty())
                    .map(|spool| Extent::Spool(spool, written)),
            );
        }
        parts
    }

    fn unwritten(&self, range: Range<u64>, parts: &mut Vec<Extent>) {
        let mut at = range.start;
        let of_home = range.start..range.end.min(self.base_bytes());
        if let Some((version, _)) = self.base.filter(|_| !of_home.is_empty()) {
            for gap in self.punched.gaps(&of_home) {
                parts.extend((at < gap.start).then_some(Extent::Hole(at..gap.start)));
                at = gap.end;
                parts.push(Extent::Home(version, gap));
            }
        }
        parts.extend((at < range.end).then_some(Extent::Hole(at..range.end)));
    }

    /// Records a write of a range that is not empty.
    pub(crate) fn write(&mut self, range: Range<u64>, is_append: bool) {
        self.added_bytes -= self.added_in(&range);
        self.written.insert(range.clone());
        self.added_bytes += self.added_in(&range);
        self.punched.remove(range.clone());
        self.unsent.ranges.insert(range);
        self.unsent.has_overwrites |= !is_append;
    }

    /// Records a new hole in a range that is not empty.
    pub(crate) fn punch(&mut self, range: Range<u64>) {
        self.added_bytes -= self.added_in(&range);
        self.written.remove(range.clone());
        self.punched.insert(range.clone());
        self.unsent.ranges.insert(range);
        self.unsent.has_overwrites = true;
    }

    /// Records that the size changes, and that so many bytes are `kept`.
    pub(crate) fn truncate(&mut self, kept: u64) {
        self.added_bytes -= self.added_in(&(kept..u64::MAX));
        for ranges in [
            &mut self.written,
            &mut self.punched,
            &mut self.unsent.ranges,
        ] {
            ranges.remove(kept..u64::MAX);
        }
        self.base = self.base.map(|(version, bytes)| (version, bytes.min(kept)));
        self.unsent.truncated = Some(self.unsent.truncated.map_or(kept, |size| size.min(kept)));
        self.unsent.has_overwrites = true;
    }

    /// Has all that differs from home's version sent again, and the rest if home `lacks_base`.
    pub(crate) fn resend(&mut self, lacks_base: bool) {
        self.unsent = Unsent {
            lacks_base,
            truncated: Some(self.base_bytes()),
            ranges: self
                .written
                .iter()
                .chain(self.punched.iter())
                .cloned()
                .collect(),
            has_overwrites: true,
        };
    }

    /// Returns the steps that bring home's file up to date with this content of `size` bytes. They count as sent.
    pub(crate) fn take_steps(&mut self, file: Seen, size: u64) -> Vec<Step> {
        let unsent = std::mem::take(&mut self.unsent);
        let truncate = |size| Step::Change(Change::Truncate { file, size });
        let mut steps = Vec::from_iter(unsent.truncated.map(truncate));
        let mut end = unsent.truncated;
        if unsent.lacks_base && self.needs_home() {
            for extent in self.extents(0..self.base_bytes()) {
                if let Extent::Home(version, range) = extent {
                    steps.push(Step::Restore {
                        file,
                        version,
                        range,
                    });
                }
            }
        }
        for range in unsent.ranges.iter() {
            let holes = clipped(&self.punched, range).into_iter();
            steps.extend(holes.map(|range| Step::Change(Change::Punch { file, range })));
            for (range, spool) in clipped(&self.written, range)
                .into_iter()
                .zip(self.spool.iter().cycle())
            {
                end = end.map(|end| end.max(range.end));
                steps.push(Step::Write {
                    file,
                    spool: *spool,
                    range,
                    is_append: !unsent.has_overwrites,
                });
            }
        }
        // A hole at the end.
        if unsent.has_overwrites
            && (end.is_some_and(|end| end < size) || size > 0 && self.punched.contains(&(size - 1)))
        {
            steps.push(truncate(size));
        }
        steps
    }
}

#[test]
fn the_count_of_allocated_bytes_follows_writes_holes_and_truncations() {
    let time = crate::attr::Time::default();
    let (token, device, ino) = (0, 0, 0);
    let mut content = Content::of(Version {
        token,
        device,
        ino,
        size: 300,
        mtime: time,
        ctime: time,
    });
    for step in 0..2000_u64 {
        let start = step * 7919 % 1000;
        let range = start..start + 1 + step * 31 % 90;
        match step % 50 {
            49 => content.truncate(range.start),
            0..10 => content.punch(range),
            _ => content.write(range, false),
        }
        let is_allocated = |at: &u64| *at < content.base_bytes() || content.written.contains(at);
        assert_eq!(
            content.allocated_bytes(),
            (0..1100).filter(is_allocated).count() as u64
        );
    }
}
