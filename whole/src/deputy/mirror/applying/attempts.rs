//! The changes that a job waits for. One that fails is an error of the job's call, as it is natively.

use std::ops::Range;

use replica::{Attempt, Change, Seen, Verdict};
use rustix::fs::FallocateFlags;
use rustix::io::{Errno, Result};

use crate::deputy::mirror::Mirror;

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
        self.applying.is_first = true;
        let made = self.make(change);
        self.applying.is_first = false;
        made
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use replica::{Kind, Name, NodeId, Place};

    use super::*;
    use crate::shared::dirty_list::DirtyList;

    /// Home takes and releases the lock all the time, and so also within each step of an attempt.
    #[test]
    fn a_lock_that_home_takes_during_an_attempt_is_no_conflict() {
        let home = tempfile::tempdir().unwrap();
        let (path, is_over) = (home.path().join("lock"), AtomicBool::new(false));
        let (mut mirror, root) =
            Mirror::new(home.path(), "host", DirtyList::new().unwrap(), None).unwrap();
        mirror.list_along("/lock".as_ref());
        let attempt = |number| Attempt::Create {
            place: Place {
                dir: root.node,
                name: Name::new(b"lock").unwrap(),
            },
            node: NodeId(NodeId::FIRST_OF_HOST.0 + number),
            kind: Kind::Symlink,
            mode: 0o777,
            target: b"job".to_vec().into(),
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Relaxed) {
                    let taken = std::os::unix::fs::symlink("home", &path);
                    taken
                        .iter()
                        .for_each(|()| std::fs::remove_file(&path).unwrap());
                }
            });
            for number in 0..2000 {
                if matches!(mirror.attempt(attempt(number), |_| Ok(())), Verdict::Made) {
                    // It fails if the job's link has got another name.
                    let _ = std::fs::read_link(&path)
                        .map(|to| (to.as_os_str() == "job").then(|| std::fs::remove_file(&path)));
                }
            }
            is_over.store(true, Relaxed);
        });
        assert_eq!(mirror.take_problems(), []);
    }
}
