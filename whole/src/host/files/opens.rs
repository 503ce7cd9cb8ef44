//! Tells home which files the jobs use, and which of them they have open. Home watches the former, and holds the latter
//! open. It has to know both before a process there hears from a job, and changes them in answer.

use std::sync::Arc;
use std::time::Instant;

use sys::thread::{Ranked, lock};

use super::Files;
use super::prefetch::Hint;
use crate::host::lock_order;
use crate::host::processes::OpenFiles;
use crate::shared::wire::ToHome;

/// Most ids in one message.
const IDS_MAX: usize = 32 << 10;
/// A search that nothing calls for waits so many times as long as the last has taken.
const SEARCH_PART: u32 = 50;

pub(crate) struct Opens {
    files: Arc<Files>,
    /// When the next search of descriptors is due, and that of mappings, too.
    next_quick: Ranked<Instant>,
    next_full: Ranked<Instant>,
    is_detached: bool,
}

impl Opens {
    pub(crate) fn new(files: &Arc<Files>, is_detached: bool) -> Opens {
        Opens {
            is_detached,
            files: Arc::clone(files),
            next_quick: Ranked::new(&lock_order::SEARCH, Instant::now()),
            next_full: Ranked::new(&lock_order::SEARCH, Instant::now()),
        }
    }

    /// Reports all that is open now.
    pub(crate) fn report(&self) {
        self.search(&self.next_full, true, || {
            self.files.processes.open_files(None)
        });
    }

    /// The same, unless that would take a noticeable part of a core.
    pub(crate) fn report_now_and_then(&self) {
        self.search(&self.next_full, false, || {
            self.files.processes.open_files(None)
        });
    }

    /// Adds the files that processes have descriptors for.
    pub(crate) fn report_before_output(&self) {
        let is_called_for = lock(&self.files.state).replica.note_output();
        self.search(&self.next_quick, is_called_for, || {
            self.files.processes.descriptors(None)
        });
    }

    fn search(
        &self,
        next: &Ranked<Instant>,
        is_called_for: bool,
        find: impl FnOnce() -> OpenFiles,
    ) {
        let (mut next, began) = (lock(next), Instant::now());
        let open = (is_called_for || began >= *next).then(find);
        if open.is_some() {
            *next = began + SEARCH_PART * began.elapsed();
        }
        if let Some(open) = open.as_ref().filter(|open| open.is_complete) {
            self.files.mappings.retain(&open.all, began);
        }
        // Under the lock, so that the messages keep their order.
        let mut state = lock(&self.files.state);
        let used = state.replica.take_used();
        used.chunks(IDS_MAX)
            .for_each(|used| self.files.home.send(&ToHome::Used(used.to_vec())));
        if let Some(open) = open
            && let Some(mut held) = state.replica.note_open(&open.all, open.is_complete)
        {
            held.truncate(IDS_MAX);
            let mut hinted = Vec::new();
            if self.is_detached {
                let held = foldhash::HashSet::from_iter(&held);
                hinted.extend(
                    state
                        .replica
                        .shown_as(&open.all)
                        .filter(|id| held.contains(id)),
                );
            }
            self.files.home.send(&ToHome::Open(held));
            drop(state);
            hinted
                .into_iter()
                .for_each(|id| self.files.chunks.hint(Hint::Open(id)));
        }
    }
}
