//! The changes that a job waits for. One that fails is an error of the job's call, as it is natively.

use std::ops::Range;

use replica::{Attempt, Change, Seen, Verdict};
use rustix::fs::FallocateFlags;
use rustix::io::{Errno, Result};

use super::Mirror;

impl Mirror {
    /// Makes the change of an attempt, unless `admit` refuses it.
    pub(super) fn attempt(
        &mut self,
        attempt: Attempt,
        admit: impl FnOnce(&Change) -> Result<()>,
    ) -> Verdict {
        let is_damaged = self.failures.is_damaged(attempt.subject());
        let made = match attempt {
            Attempt::Measure(id) => self.describe_mount(id),
            Attempt::Open(_) | Attempt::Allocate { .. } if is_damaged => return Verdict::Postponed,
            Attempt::Open(file) => self.writer(file, true).map(drop),
            Attempt::Allocate {
                file,
                range,
                keeps_size,
            } => self.allocate(file, range, keeps_size),
            attempt => match attempt.change() {
                Some(change) if self.must_wait(&change).is_none() => {
                    admit(&change).and_then(|()| self.make_first(&change))
                }
                _ => return Verdict::Postponed,
            },
        };
        match made {
            Ok(()) => Verdict::Made,
            // Home has removed the file meanwhile. The logged change deals with that as with any conflict.
            Err(Errno::STALE) => Verdict::Postponed,
            Err(errno) => Verdict::Refused(errno.raw_os_error()),
        }
    }

    /// Makes a change that the job has not seen yet. So a name that is taken is no conflict.
    fn make_first(&mut self, change: &Change) -> Result<()> {
        match change {
            Change::Create { place, .. }
            | Change::Link { place, .. }
            | Change::Rename {
                to: place,
                replaced: None,
                ..
            } if self.begin_change_at(place)?.is_some() => Err(Errno::EXIST),
            _ => self.make(change),
        }
    }

    fn allocate(&mut self, file: Seen, range: Range<u64>, keeps_size: bool) -> Result<()> {
        let flags = if keeps_size {
            FallocateFlags::KEEP_SIZE
        } else {
            FallocateFlags::empty()
        };
        let was_open = self.unfinished.has_writer(file.node);
        let bytes = range.end.saturating_sub(range.start);
        let allocated = rustix::fs::fallocate(self.writer(file, true)?, flags, range.start, bytes);
        // No times will follow a call that has failed.
        allocated.inspect_err(|_| _ = (!was_open).then(|| self.finish_file(file.node)))
    }
}
