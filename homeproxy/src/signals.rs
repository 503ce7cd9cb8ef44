//! What lanes and features know of signals. The [tracer](crate::tracer) delivers them.

pub(crate) mod pending;

use sys::ptrace::{SignalFields, SignalInfo};

/// Signals by which users, terminals and batch systems ask a program to end.
pub(crate) const REQUESTS_TO_END: [i32; 4] =
    [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM];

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
