//! What the tracer needs to hold back threads of the job that map at home what guests share
//! (`shared_memory/attachers.rs`). The kernel reports no mapping, so the tracer sees their calls as long as they could.

use std::sync::Arc;

use image::schema::segment_of;
use sys::thread::lock;

use super::object::Reach;
use super::{SharedFiles, Wanted};

/// Memory that a thread at home has just mapped shared.
pub(crate) enum Attached {
    /// The file behind this descriptor.
    File(i32),
    /// The System V segment with this identifier.
    Segment(i32),
    /// Objects that other guests have mapped while its process was in transit to home.
    Objects {
        numbers: Vec<u64>,
        /// [`SharedFiles::settling`].
        _settling: Arc<()>,
    },
}

impl SharedFiles {
    /// Whether a process at home could map memory that guests use, or are about to.
    pub(crate) fn can_be_attached(&self) -> bool {
        let is_any_reachable = || {
            let state = lock(&self.state);
            state.objects.iter().any(|(number, object)| {
                !object.by.is_empty()
                    && (object.reach != Reach::Gone || segment_of(*number).is_some())
            })
        };
        Arc::strong_count(&self.attaching) > 1
            || self.is_used() && (is_any_reachable() || !self.coherence.draining().is_empty())
    }

    /// Returns the objects for which process `pid` has to wait before it uses what it has `attached`.
    pub(crate) fn in_the_way(&self, pid: i32, attached: &Attached) -> Vec<u64> {
        if let Attached::Objects { numbers, .. } = attached {
            return numbers.clone();
        }
        // Wait for a thread that has found no user at home and is about to add the object.
        let _adding = lock(&self.adding);
        let state = lock(&self.state);
        let number = match *attached {
            Attached::Objects { .. } => None,
            Attached::Segment(id) => state.number_of(Wanted::Segment(id)),
            Attached::File(fd) => std::fs::metadata(format!("/proc/{pid}/fd/{fd}"))
                .ok()
                .and_then(|meta| state.find(&meta))
                .filter(|(_, object)| object.origin.identity.is_written_by(pid))
                .map(|(number, _)| number),
        };
        drop(state);
        // An object whose last user has ended is not listed while its pages come home.
        let mut objects = self.coherence.draining();
        objects.extend(number.filter(|number| self.is_in_use(*number)));
        objects
    }

    /// Whether a host may have newer contents of an object than home.
    pub(crate) fn is_in_use(&self, number: u64) -> bool {
        let state = lock(&self.state);
        let object = state.objects.get(&number);
        object.is_some_and(|object| !object.by.is_empty()) || self.coherence.is_draining(number)
    }

    /// Has the tracer notice who maps shared memory at home: as long as the result lives, and then as long as
    /// that [can be](Self::can_be_attached) memory of guests.
    pub(crate) fn watch_attachers(&self) -> Arc<()> {
        let attaching = Arc::clone(&self.attaching);
        self.inbox.watch_calls();
        attaching
    }
}
