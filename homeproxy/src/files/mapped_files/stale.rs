//! Guests whose copy of a mapped file is stale, because the file has been [overwritten](crate::files::overwrites).
//!
//! Such a guest is recalled, and maps the file itself at home. Until then it acts on no result and gets no signal,
//! since either could tell of the write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use reasons::Reason;
use sys::thread::{SMALL_STACK_BYTES, lock};

use super::{Inode, Kept, Mapped};
use crate::files::overwrites::{self, Stamp};
use crate::inbox::Order;

/// Least time between two reads of the kernel's reports: a writer may cause them without pause.
const PAUSE: Duration = Duration::from_millis(1);

impl Mapped {
    /// Whether guest `pid` has a stale copy. If so, it is being recalled.
    pub(crate) fn recall_if_stale(&self, pid: i32) -> bool {
        let is_stale = self.is_stale(pid);
        if is_stale {
            self.recall_stale(pid);
        }
        is_stale
    }

    /// Whether guest `pid` has a stale copy, by all that the kernel has reported so far.
    pub(crate) fn is_stale(&self, pid: i32) -> bool {
        self.hear_writes();
        lock(&self.stale).contains(&pid)
    }

    /// Process `pid` has no copies any more, or cannot migrate home.
    pub(crate) fn forget_stale(&self, pid: i32) {
        lock(&self.stale).remove(&pid);
    }

    fn recall_stale(&self, pid: i32) {
        let why = Reason::MappedFileWritten;
        self.inbox.order(Order::Recall { pid, why });
    }

    fn hear_writes(&self) {
        // Lock first: another thread must find either the report or its effect.
        let mut stale = lock(&self.stale);
        if let Some(written) = self.watches.take() {
            let is_written = |kept: &Kept| kept.watched.as_ref().is_some_and(|of| written.has(of));
            let mut all = lock(&self.kept);
            for kept in all.values_mut().filter(|kept| is_written(kept)) {
                self.mark(&mut stale, kept);
            }
        }
    }

    pub(super) fn mark(&self, stale: &mut BTreeSet<i32>, kept: &mut Kept) {
        kept.is_overwritten = true;
        for pid in kept.by.iter().filter(|pid| stale.insert(**pid)) {
            self.recall_stale(*pid);
        }
    }

    /// Compares the times that file `inode` has `now` with the last ones.
    pub(super) fn compare(&self, inode: Inode, now: Option<Stamp>) {
        let (mut stale, mut all) = (lock(&self.stale), lock(&self.kept));
        if let Some(kept) = all.get_mut(&inode)
            && let Some(watched) = &mut kept.watched
            // An error tells nothing: the file has been removed on its server, say.
            && now.is_some()
            && std::mem::replace(&mut watched.stamp, now) != now
        {
            self.mark(&mut stale, kept);
        }
    }

    fn compare_all(&self) {
        let all = lock(&self.kept);
        let watched = all.iter().filter(|(_, kept)| kept.watched.is_some());
        let files = Vec::from_iter(watched.map(|(inode, kept)| (*inode, Arc::clone(&kept.file))));
        // Without the lock: a file server may be silent.
        drop(all);
        for (inode, file) in files {
            self.compare(inode, overwrites::stamp(&file));
        }
        // A recall may have been refused for the moment.
        lock(&self.stale)
            .iter()
            .for_each(|pid| self.recall_stale(*pid));
    }

    /// Starts the threads that recall guests which make no call, unless they run.
    pub(super) fn keep_watching(self: &Arc<Self>) {
        let start = |name, step: fn(&Mapped), pause| {
            let own = Arc::clone(self);
            let repeat = move || {
                loop {
                    std::thread::sleep(pause);
                    step(&own);
                }
            };
            if let Err(error) = sys::thread::spawn(name, SMALL_STACK_BYTES, repeat) {
                tracing::warn!("start a thread that watches mapped files: {error}");
            }
        };
        let [comparing, hearing] = &self.threads;
        comparing.call_once(|| start("mapped-times", Mapped::compare_all, overwrites::INTERVAL));
        if self.watches.has_any() {
            let hear = |own: &Mapped| {
                own.watches.wait();
                own.hear_writes();
            };
            hearing.call_once(|| start("mapped-writes", hear, PAUSE));
        }
    }
}
