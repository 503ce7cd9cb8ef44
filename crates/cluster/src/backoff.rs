//! The pause between two attempts to move a process. It grows with each, so that nothing goes to and fro, or fails, for long.

use std::time::Duration;

use crate::tuning::{PAUSE_FACTOR, PAUSE_MAX, PAUSE_MIN};

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backoff {
    pause: Duration,
    pub(crate) until: Duration,
}

impl Backoff {
    /// A first pause that lasts `until` then.
    pub(crate) fn until(until: Duration) -> Backoff {
        Backoff {
            pause: PAUSE_MIN,
            until,
        }
    }

    pub(crate) fn count_attempt(&mut self, now: Duration) {
        self.pause = (self.pause * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        self.until = now + self.pause;
    }
}
