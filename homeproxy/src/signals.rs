//! What lanes and features know of signals. The [tracer](crate::tracer) delivers them.

pub(crate) mod pending;

use sys::ptrace::{SignalFields, SignalInfo};

/// Whether a signal has not been sent by a process that `is_own`, by the home proxy, or by one of the job's timers.
pub(crate) fn is_from_outside(info: &SignalInfo, is_own: impl Fn(i32) -> bool) -> bool {
    match info.code() {
        libc::SI_USER | libc::SI_QUEUE | libc::SI_TKILL => {
            info.sender() != std::process::id().cast_signed() && !is_own(info.sender())
        }
        // A terminal's, or that of the limit of CPU time.
        libc::SI_KERNEL => true,
        _ => false,
    }
}
