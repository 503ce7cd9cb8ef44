//! What shortcuts have to know of one thread.

use std::sync::Mutex;

use sys::thread::lock;
use syscalls::Row;

use super::reads::Reads;

#[derive(Default)]
pub(crate) struct ThreadPipes {
    /// The call that the thread is making.
    making: Mutex<Option<(&'static Row, [u64; 6])>>,
    reads: Mutex<Reads>,
}

impl ThreadPipes {
    /// Records a call, before any look at the shortcuts: one that is planned later waits for it.
    pub(crate) fn begin_call(&self, row: &'static Row, args: &[u64; 6]) {
        *lock(&self.making) = Some((row, *args));
    }

    pub(crate) fn end_call(&self) {
        *lock(&self.making) = None;
    }

    pub(crate) fn is_in_call(&self) -> bool {
        lock(&self.making).is_some()
    }

    /// Returns the call that the thread is making, with its arguments.
    pub(crate) fn current_call(&self) -> Option<(&'static Row, [u64; 6])> {
        *lock(&self.making)
    }

    /// Counts a read that has gone home. Returns whether an attempt at a shortcut is due.
    pub(crate) fn count_read_at_home(&self) -> bool {
        lock(&self.reads).add()
    }

    /// Counts a call that has used a shortcut.
    pub(crate) fn count_shortcut_use(&self) {
        lock(&self.reads).reward();
    }
}
