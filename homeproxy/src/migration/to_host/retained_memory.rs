//! The rest of a process's memory in its deputy: pages that its body may ask for, and pages that
//! pre-copy has brought home. [`crate::migration::deputy_memory`] maps and unmaps them.

use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use image::Image;
use image::deputy::to_drop;
use image::process_state::robust_futexes;
use image::schema::PageRun;
use sys::thread::lock;

use crate::migration::to_home::postcopy::Offer;
use crate::process::deputy::{Deputy, DeputyThread};
use crate::process::parts::{AtHome, Fate, Part};

/// Memory that a deputy retains.
#[derive(Default)]
pub(crate) struct Kept {
    state: AtomicU8,
    /// Number of the process's migration from home; 0: it has left right after an execve.
    departure: u64,
    ranges: Mutex<Vec<(u64, u64)>>,
    /// Pages that the host may still ask for.
    later: Mutex<Arc<[PageRun]>>,
    /// Source of the pages if they are not here: the previous host of the process offers them.
    offer: Mutex<Option<Arc<Offer>>>,
    lock: Mutex<()>,
    changed: Condvar,
}

/// The deputy has none of it.
const NOT_HERE: u8 = 0;
/// The deputy has the memory, and the body may need it.
const HERE: u8 = 1;
/// No longer needed. The next idle thread of the deputy unmaps it.
const DUE: u8 = 2;
/// A thread is unmapping it. No other may do so again: the deputy maps memory for calls into the gaps.
const DROPPING: u8 = 3;

impl Kept {
    /// Creates that of a process that has just become a deputy.
    pub(crate) fn of(image: &Image) -> Kept {
        Kept {
            state: HERE.into(),
            departure: image.departure,
            ranges: Mutex::new(to_drop(image)),
            ..Kept::default()
        }
    }

    /// Returns the number of the process's migration from home; 0: it has left right after an
    /// execve.
    pub(crate) fn departure(&self) -> u64 {
        self.departure
    }

    /// Creates that of a process that migrates from one host to another: what is still here is to
    /// be unmapped. `offer` has the pages that follow.
    pub(crate) fn passed_on(&self, departure: u64, offer: Option<Arc<Offer>>) -> Kept {
        let state = if self.is_here() { DUE } else { NOT_HERE };
        Kept {
            state: state.into(),
            departure,
            ranges: Mutex::new(lock(&self.ranges).clone()),
            offer: Mutex::new(offer),
            ..Kept::default()
        }
    }

    /// Whether the deputy has any of it.
    pub(crate) fn is_here(&self) -> bool {
        self.state.load(SeqCst) != NOT_HERE
    }

    /// Whether the body still needs some of it.
    pub(crate) fn is_needed(&self) -> bool {
        matches!(self.state.load(SeqCst), HERE | DROPPING) || lock(&self.offer).is_some()
    }

    /// Returns where pages are that follow the image, if not here.
    pub(crate) fn offer(&self) -> Option<Arc<Offer>> {
        lock(&self.offer).clone()
    }

    /// Whether an idle thread of the deputy is to unmap it.
    pub(crate) fn is_due(&self) -> bool {
        self.state.load(SeqCst) == DUE
    }

    /// Notes the pages that follow the image.
    pub(crate) fn follow(&self, later: &[PageRun]) {
        *lock(&self.later) = later.into();
    }

    /// Returns the pages that follow the image.
    pub(crate) fn later(&self) -> Arc<[PageRun]> {
        Arc::clone(&lock(&self.later))
    }

    /// Marks the memory as no longer needed: the next idle thread of the deputy unmaps it.
    pub(crate) fn make_due(&self) {
        // Fails if there is none, or if it is due already.
        let _ = self.state.compare_exchange(HERE, DUE, SeqCst, SeqCst);
    }

    /// Drops the offer of the previous host: the body has all pages.
    pub(crate) fn forget_offer(&self) {
        *lock(&self.offer) = None;
    }

    /// Takes over the unmapping of memory that is due. Returns its ranges, or `None` if another
    /// thread does that, or there is nothing to unmap. [`Kept::end_drop`] ends it.
    pub(crate) fn begin_drop(&self) -> Option<Vec<(u64, u64)>> {
        let mine = self.state.compare_exchange(DUE, DROPPING, SeqCst, SeqCst);
        mine.ok().map(|_| lock(&self.ranges).clone())
    }

    /// The memory has been unmapped.
    pub(crate) fn end_drop(&self) {
        self.state.store(NOT_HERE, SeqCst);
        drop(lock(&self.lock));
        self.changed.notify_all();
    }

    /// Waits until the memory has been unmapped, but no longer than `longest`.
    pub(crate) fn await_drop(&self, longest: Duration) {
        let guard = lock(&self.lock);
        if self.is_here() {
            drop(self.changed.wait_timeout(guard, longest));
        }
    }

    /// Memory is about to be mapped for pages that come ahead of the body.
    pub(crate) fn begin_map(&self) {
        lock(&self.ranges).clear();
        self.state.store(HERE, SeqCst);
    }

    /// Records that these ranges have been mapped.
    pub(crate) fn add_mapped(&self, ranges: &[(u64, u64)]) {
        lock(&self.ranges).extend(ranges);
    }
}

/// A fork waits until the memory is dropped. An execve and a restore at home replace it.
impl Part for Kept {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Given;
    const HOME: AtHome<Self> = AtHome::Dropped;
}

impl Deputy {
    /// Memory retained until the body has all of it.
    pub(crate) fn kept(&self) -> &Kept {
        self.parts.get()
    }

    /// Whether the process is in transit between two nodes.
    pub(crate) fn is_in_transit(&self) -> bool {
        self.kept().departure() != 0 && lock(&self.image).is_some()
    }
}

impl DeputyThread {
    /// Empties the list of robust futexes in the retained memory: the body holds or has released them. Call this before
    /// the thread ends or executes a program, when home's kernel follows that list.
    pub(crate) fn disown_futexes(&self) {
        if self.deputy.kept().is_here() {
            robust_futexes::empty(self.tid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_unmapped_once() {
        let kept = Kept::default();
        kept.begin_map();
        kept.add_mapped(&[(0x1000, 0x2000)]);
        kept.make_due();
        assert_eq!(kept.begin_drop(), Some(vec![(0x1000, 0x2000)]));
        kept.make_due();
        assert_eq!(kept.begin_drop(), None);
        kept.end_drop();
        kept.make_due();
        assert_eq!(kept.begin_drop(), None);
    }
}
