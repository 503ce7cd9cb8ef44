//! Pre-copy from home: memory of a process is sent while it still runs at home
//! ([`image::precopy`]).
//!
//! 1. All its threads are stopped for a moment: from then on the pages that it writes are known.
//! 2. Its host is notified, creates a body that waits, and opens a lane. The lane's thread here
//!    sends all pages of the process, then again those that it has written meanwhile.
//! 3. When few are left the process migrates as any other, without the pages that are there.
//!
//! The lane stays open until the body runs: if it ends, a waiting body ends, too.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Instant;

use image::Image;
use image::precopy::Areas;
use image::precopy::dirty_tracker::Tracker;
use paging::precopy::Outgoing;
use protocol::{Receiver, Sender};
use sys::proc_text::fdinfo::FdInfo;
use sys::thread::lock;

use crate::hosts::host::Host;

/// The pre-copy of one process.
pub(crate) struct Precopy {
    pub(crate) pid: i32,
    /// Number of the migration.
    pub(crate) departure: u64,
    /// The destination.
    pub(crate) to: Arc<Host>,
    outgoing: Outgoing,
    progress: Mutex<Progress>,
    changed: Condvar,
}

impl fmt::Debug for Precopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "memory of process {} for departure {}",
            self.pid, self.departure
        )
    }
}

#[derive(Default)]
struct Progress {
    /// Whether the host has opened the lane.
    is_open: bool,
    is_over: bool,
}

impl Precopy {
    /// Creates the pre-copy of the memory of process `pid` that `tracker` watches.
    pub(crate) fn new(pid: i32, departure: u64, to: &Arc<Host>, tracker: Tracker) -> Precopy {
        Precopy {
            pid,
            departure,
            to: Arc::clone(to),
            outgoing: Outgoing::new(pid, tracker),
            progress: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Returns the areas of memory that are watched.
    pub(crate) fn areas(&self) -> &Areas {
        self.outgoing.areas()
    }

    /// Returns when the host has last been active.
    pub(crate) fn last(&self) -> Instant {
        self.outgoing.last()
    }

    /// Removes from `image` the pages that the host has, and that were not written since: the
    /// process is stopped. Returns how many bytes those are.
    pub(crate) fn cut(&self, image: &mut Image) -> u64 {
        // Writes of devices bypass the page tables, and are not tracked.
        let bytes = match has_direct_files(self.pid) {
            true => 0,
            false => self.outgoing.cut(image),
        };
        tracing::info!(
            "{} KiB of process {} have gone ahead of it",
            bytes >> 10,
            self.pid
        );
        bytes
    }

    /// Serves the lane that `host` has opened for it, if that is the destination, and the first
    /// such lane. Calls `done` when all memory has been sent, or cannot be.
    pub(crate) fn serve(
        &self,
        host: &Arc<Host>,
        mut sender: Sender,
        mut receiver: Receiver,
        done: impl FnOnce(Result<(), String>),
    ) {
        let is_meant = Arc::ptr_eq(host, &self.to);
        if !is_meant || std::mem::replace(&mut lock(&self.progress).is_open, true) {
            let pid = self.pid;
            return tracing::warn!("memory of process {pid} is not for node {}", host.name);
        }
        // Nothing to wait for: the kernel reports the end of the process's own calls.
        let settle = || ();
        let room = self.outgoing.ask_for_room(&mut sender, &mut receiver);
        let sent = room.and_then(|()| self.outgoing.send(&mut sender, &mut receiver, settle));
        let is_sent = sent.is_ok();
        if !is_sent {
            // Stop watching its writes before the tracer captures it.
            self.outgoing.end();
        }
        done(sent.map_err(|error| error.to_string()));
        if is_sent {
            let progress = lock(&self.progress);
            drop(self.changed.wait_while(progress, |of| !of.is_over));
        }
    }
}

/// Whether process `pid` has a file open for direct input and output, open(2).
pub(crate) fn has_direct_files(pid: i32) -> bool {
    let is_direct = |info: FdInfo| {
        info.flags()
            .is_some_and(|flags| flags & libc::O_DIRECT != 0)
    };
    FdInfo::all(pid).is_ok_and(|mut all| all.any(is_direct))
}

/// All pre-copies of a job from home, until the bodies run.
#[derive(Default)]
pub(crate) struct Precopies {
    of: Mutex<HashMap<i32, Arc<Precopy>>>,
}

impl Precopies {
    /// Adds one.
    pub(crate) fn begin(&self, copy: &Arc<Precopy>) {
        lock(&self.of).insert(copy.pid, Arc::clone(copy));
    }

    /// Returns that of process `pid` for this migration.
    pub(crate) fn of(&self, pid: i32, departure: u64) -> Option<Arc<Precopy>> {
        let copy = lock(&self.of).get(&pid).cloned();
        copy.filter(|copy| copy.departure == departure)
    }

    /// Ends that of process `pid`, if there is one: its body runs, or the migration was cancelled.
    pub(crate) fn end(&self, pid: i32) {
        let copy = lock(&self.of).remove(&pid);
        if let Some(copy) = copy {
            copy.outgoing.end();
            lock(&copy.progress).is_over = true;
            copy.changed.notify_all();
        }
    }
}
