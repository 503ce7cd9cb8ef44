//! What the host knows of the descriptors of one process.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use vfs::client::TableId;

pub(crate) struct ProcessFiles {
    table: TableId,
    /// The process has high descriptors ([`syscalls::descriptors`]), or may soon have some.
    has_high: AtomicBool,
    /// The body's filters do not let calls about high descriptors pass.
    is_guarded: AtomicBool,
}

impl ProcessFiles {
    /// Of a new body, whose filter may guard high descriptors from the start.
    pub(crate) fn new(table: TableId, is_guarded: bool) -> ProcessFiles {
        ProcessFiles {
            table,
            has_high: false.into(),
            is_guarded: is_guarded.into(),
        }
    }

    /// Of a child, which inherits descriptors and filters.
    pub(super) fn fork(&self, table: TableId) -> ProcessFiles {
        ProcessFiles {
            table,
            has_high: self.has_high_descriptors().into(),
            is_guarded: self.is_guarded().into(),
        }
    }

    /// Its descriptor table in the [`vfs::Client`].
    pub(crate) fn table(&self) -> TableId {
        self.table
    }

    pub(crate) fn has_high_descriptors(&self) -> bool {
        self.has_high.load(SeqCst)
    }

    pub(crate) fn note_high_descriptors(&self) {
        self.has_high.store(true, SeqCst);
    }

    pub(crate) fn is_guarded(&self) -> bool {
        self.is_guarded.load(SeqCst)
    }

    /// Records that the filter for high descriptors is being installed. Returns `false` if the body has it already.
    pub(crate) fn begin_guard(&self) -> bool {
        !self.is_guarded.swap(true, SeqCst)
    }
}
