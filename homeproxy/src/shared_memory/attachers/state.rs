//! Threads at home that wait until guests have come home.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use image::interrupted_calls::Unfinished;

/// The threads that wait, by id.
#[derive(Default)]
pub(crate) struct Attachers {
    pub(super) waiting: HashMap<i32, Attacher>,
}

/// A thread that is stopped until guests are home.
pub(crate) struct Attacher {
    /// Numbers of the objects that it shares with them.
    pub(super) objects: Vec<u64>,
    /// The call that it continues then.
    pub(super) rest: Option<Unfinished>,
    pub(super) next_recall: Instant,
    pub(super) until: Instant,
    pub(super) _settling: Arc<()>,
}

impl Attachers {
    /// Removes a thread that has ended.
    pub(crate) fn forget(&mut self, tid: i32) {
        self.waiting.remove(&tid);
    }

    /// When waiting threads are to be checked.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.waiting.values().map(|of| of.next_recall).min()
    }
}
