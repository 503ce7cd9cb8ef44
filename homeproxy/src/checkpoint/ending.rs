//! Whoever ends a job must not spoil its checkpoint by that.
//!
//! A signal that is still pending is left out of the file, as if it had come a moment later. Once the job has received a
//! request to end, it may be cleaning up what a restart needs, so the next periodic checkpoint waits.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use image::Image;
use image::process_state::fatal_signals;
use image::schema::{PendingSignal, Thread};
use sys::ptrace::SignalFields;
use sys::thread::lock;

use crate::signals::REQUESTS_TO_END;

/// Time that a job is given to end. systemd waits as long before it kills one; batch systems wait less.
const GRACE: Duration = Duration::from_secs(90);

/// When the job was last asked to end.
#[derive(Default)]
pub(super) struct Ending(Mutex<Option<Instant>>);

impl Ending {
    pub(super) fn note_request(&self, now: Instant) {
        *lock(&self.0) = Some(now);
    }

    /// Returns how much longer the job may need to end.
    pub(super) fn grace_left(&self, now: Instant) -> Duration {
        let left = |asked: Instant| (asked + GRACE).saturating_duration_since(now);
        lock(&self.0).map_or(Duration::ZERO, left)
    }

    pub(super) fn was_asked_since(&self, then: Instant) -> bool {
        lock(&self.0).is_some_and(|asked| asked >= then)
    }
}

/// Whether a `pending` signal from outside asks the process of `image` to end, or ends it as soon as it resumes.
pub(super) fn would_end(image: &Image, pending: &PendingSignal) -> bool {
    let signal = pending.number();
    // Blocked ones, too: programs take them by sigwait, or between two steps of their work.
    if REQUESTS_TO_END.contains(&signal) {
        return true;
    }
    let receives = |thread: &Thread| {
        let blocked = thread.unfinished.and_then(|call| call.mask);
        [0, thread.tid].contains(&pending.tid)
            && blocked.unwrap_or(thread.mask) & 1 << (signal.clamp(1, 64) - 1) == 0
    };
    let action = image.actions.iter().find(|of| of.signal == signal);
    // The kernel's are those of the process's own timers and limits.
    pending.info.code() != libc::SI_KERNEL
        && fatal_signals::ends_by_default(signal)
        && action.is_none_or(|of| of.action[0] == libc::SIG_DFL as u64)
        && image.threads.iter().any(receives)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_has_outlived_one_request_has_time_for_the_next() {
        let (ending, start) = (Ending::default(), Instant::now());
        assert_eq!(ending.grace_left(start), Duration::ZERO);
        ending.note_request(start);
        assert_eq!(ending.grace_left(start + GRACE / 3), GRACE * 2 / 3);
        let later = start + GRACE * 2;
        assert_eq!(ending.grace_left(later), Duration::ZERO);
        assert!(!ending.was_asked_since(later));
        ending.note_request(later);
        assert_eq!(ending.grace_left(later), GRACE);
        assert!(ending.was_asked_since(later));
    }
}
