//! Which deputies have high descriptors, or may soon have some: their hosts must know before the
//! guests do. What for: [`syscalls::descriptors`].

use std::fs;
use std::sync::atomic::Ordering;

use protocol::messages::control::HIGH_DESCRIPTORS;
use sys::limits;
use sys::process::have_same_descriptors;
use sys::window::Call;
use syscalls::descriptors::{NEARLY_HIGH, may_make};

use crate::deputy::Deputy;

/// Returns the call that must follow `made` in its batch for [`learn`].
pub(super) fn probe(deputy: &Deputy, made: &Call) -> Option<Call> {
    // The upper half says how the deputy's stub makes the call.
    let asks = may_make(made.nr as u32) && !deputy.has_high.load(Ordering::SeqCst);
    let args = [NEARLY_HIGH.into(), libc::F_GETFD as u64];
    asks.then(|| Call::new(libc::SYS_fcntl, &args))
}

/// Learns from the result of that call.
pub(super) fn learn(deputy: &Deputy, probed: i64) {
    if probed >= 0 {
        deputy.has_high.store(true, Ordering::SeqCst);
    }
}

/// Checks the descriptors of a deputy whose calls were not watched until now. Returns the first ones that it could
/// open, a bit each.
pub(crate) fn find(deputy: &Deputy) -> u64 {
    let Ok(entries) = fs::read_dir(format!("/proc/{}/fd", deputy.pid)) else {
        // The process hides them.
        deputy.has_high.store(true, Ordering::SeqCst);
        return 0;
    };
    let allowed = limits::get(deputy.pid, limits::RLIMIT_NOFILE).map_or(0, |limit| limit.soft);
    let mut free = (1 << allowed.min(63)) - 1;
    for fd in entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()) {
        free &= !1u64.checked_shl(fd).unwrap_or(0);
        deputy
            .has_high
            .fetch_or(fd >= NEARLY_HIGH, Ordering::SeqCst);
    }
    free
}

/// Whether a process has its descriptors in common with one of these: those may make high ones for
/// it.
pub(crate) fn are_shared(pid: i32, mut others: impl Iterator<Item = i32>) -> bool {
    // An error: the kernel does not say, or the process has ended.
    others.any(|other| other != pid && have_same_descriptors(pid, other).unwrap_or(false))
}

/// The flag for the signal number of an answer or an image.
pub(crate) fn flag(deputy: &Deputy) -> u64 {
    match deputy.has_high.load(Ordering::SeqCst) {
        true => HIGH_DESCRIPTORS,
        false => 0,
    }
}
