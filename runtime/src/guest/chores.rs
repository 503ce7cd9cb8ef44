//! Work that a worker leaves for the tracer, at the next stop of a thread.

use std::fs::File;
use std::sync::{Arc, Mutex};

use image::process_state::own_filters::Filter;
use sys::thread::lock;

use super::TemporaryMask;
use crate::coherence::spaces::Change;

/// The kinds of work, in the order in which they are done.
#[derive(Debug)]
pub(crate) enum Chore {
    /// Do this with a System V segment.
    Attach(Attachment),
    /// List the mappings of paged objects again.
    Remap(Change),
    /// The thread has taken a signal, whose details go to this address.
    GiveDetails(u64),
    /// Install this filter: the thread has called seccomp(2).
    Install(Filter),
    /// Install the filter for calls about high descriptors.
    Guard,
    /// Begin to watch what the process writes into shared objects.
    WatchWrites,
    /// Wait for a signal under this mask.
    Suspend(TemporaryMask),
}

/// The rest of shmat(2) or shmdt(2), or of the mmap(2) of a paged object.
#[derive(Debug)]
pub(crate) enum Attachment {
    /// Map this copy of a segment.
    Attach {
        segment: Arc<File>,
        /// 0: where the kernel wants.
        at: u64,
        prot: i32,
        /// MAP_FIXED or MAP_FIXED_NOREPLACE, or neither.
        fixed: i32,
    },
    /// Map this file with these arguments of mmap(2).
    Map(Arc<File>, [u64; 6]),
    /// Unmap these ranges, address and length.
    Detach(Vec<(u64, u64)>),
}

impl Chore {
    fn rank(&self) -> u8 {
        match self {
            Chore::Attach(_) => 0,
            Chore::Remap(_) => 1,
            Chore::GiveDetails(_) => 2,
            Chore::Install(_) => 3,
            Chore::Guard => 4,
            Chore::WatchWrites => 5,
            Chore::Suspend(_) => 6,
        }
    }

    /// Whether the chore changes mappings, which is done even for a thread that stays stopped.
    pub(crate) fn is_mapping(&self) -> bool {
        matches!(self, Chore::Attach(_) | Chore::Remap(_))
    }
}

/// The chores of one thread.
#[derive(Default)]
pub(crate) struct Chores(Mutex<Vec<Chore>>);

impl Chores {
    /// Adds a chore, in place of an earlier one of its kind.
    pub(crate) fn add(&self, chore: Chore) {
        let mut chores = lock(&self.0);
        let replaced = chores
            .extract_if(.., |old| old.rank() == chore.rank())
            .next();
        let at = chores.partition_point(|old| old.rank() < chore.rank());
        chores.insert(at, chore);
        // A `Change` takes a lock when it is dropped.
        drop(chores);
        drop(replaced);
    }

    /// Takes the chores that are meant.
    pub(crate) fn take(&self, is_meant: impl Fn(&Chore) -> bool) -> Vec<Chore> {
        lock(&self.0)
            .extract_if(.., |chore| is_meant(chore))
            .collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chores_keep_their_order_and_the_last_of_a_kind_counts() {
        let chores = Chores::default();
        for chore in [
            Chore::WatchWrites,
            Chore::GiveDetails(1),
            Chore::Guard,
            Chore::GiveDetails(2),
        ] {
            chores.add(chore);
        }
        let all = chores.take(|_| true);
        assert!(matches!(
            all[..],
            [Chore::GiveDetails(2), Chore::Guard, Chore::WatchWrites]
        ));
        assert!(chores.is_empty());
    }
}
