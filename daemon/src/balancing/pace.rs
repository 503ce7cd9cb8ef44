//! Spaces measurements whose cost grows with the number of processes, so that each kind takes about half a percent of a node.

use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};
use node::resources::cpu_quota::Quota;

/// CPU time of the node that passes for each second that a measurement takes.
const SPACING: f64 = 200.0;
/// Decisions need figures that are no older than this.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The pace of one kind of measurement.
#[derive(Debug)]
pub(super) struct Pace {
    /// Cores that the node has time for.
    cores: f64,
    next: Instant,
}

pub(super) fn cpu_of_thread() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

impl Pace {
    pub(super) fn new() -> Pace {
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        Pace {
            cores: Quota::own().map_or(cores, |quota| quota.cores.clamp(0.01, cores)),
            next: Instant::now(),
        }
    }

    /// Returns the pause after a measurement that has taken this CPU time.
    pub(super) fn pause(&self, cost: Duration) -> Duration {
        cost.mul_f64(SPACING / self.cores).min(PAUSE_MAX)
    }

    /// Returns the thread's CPU time, for [`end`](Self::end), if a measurement is due.
    pub(super) fn begin(&self) -> Option<Duration> {
        (Instant::now() >= self.next).then(cpu_of_thread)
    }

    pub(super) fn end(&mut self, began: Duration) {
        self.next = Instant::now() + self.pause(cpu_of_thread().saturating_sub(began));
    }
}
