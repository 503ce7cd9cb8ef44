//! Whether a process that makes progress needs a core for that. One that only answers requests or copies a log does not.

use std::time::Duration;

use crate::tuning::{KEPT, NEEDS_CORE};

/// The share of the time in which a process has lately run, or waited for a core.
#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    share: f64,
    sampled: Option<Duration>,
}

/// That of a new process.
impl Default for Demand {
    fn default() -> Demand {
        Demand {
            share: 1.0,
            sampled: None,
        }
    }
}

impl Demand {
    /// Takes in that the process has used `cpu` seconds since its last sample. A sleep says nothing about its next work.
    pub(super) fn sample(&mut self, cpu: f64, is_runnable: impl FnOnce() -> bool, now: Duration) {
        let last = self.sampled.replace(now).unwrap_or(now);
        if cpu >= NEEDS_CORE * now.saturating_sub(last).as_secs_f64() {
            self.share = 1.0;
        } else if cpu > 0.0 {
            // On a crowded node its CPU time is less than it wants.
            self.share = KEPT * self.share + (1.0 - KEPT) * f64::from(is_runnable());
        }
    }

    pub(super) fn needs_core(self) -> bool {
        self.share >= NEEDS_CORE
    }
}
