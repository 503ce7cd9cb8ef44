//! Seccomp filters that a guest installs itself: the body gets them beside Homenode's own, and the
//! kernel takes the strictest answer of all.

use std::io;

use image::process_state::memory_policy::Place;
use image::process_state::own_filters::{self, Filter};

use super::injection::{inject, set_result};
use crate::guest::Thread;

/// Installs the filter for which a thread has called seccomp(2) or prctl(2), and gives the thread
/// the result. It is stopped behind that call.
pub(crate) fn install(thread: &Thread, filter: Filter) -> io::Result<()> {
    let process = &thread.process;
    // Workers let the call pass, which is notified.
    let only = std::slice::from_ref(&filter);
    let result = inject(thread.outer, false, |thread| {
        own_filters::install(thread, only, |flags| flags, Place::Host, None)
    })?;
    set_result(thread.outer, result)?;
    if result == 0 {
        process.filters.add(filter);
    }
    Ok(())
}
