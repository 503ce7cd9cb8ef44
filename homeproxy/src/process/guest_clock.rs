//! The lead of a guest's CLOCK_MONOTONIC. It counts the time in which home sleeps, and home's does not.
//!
//! No process of an ordinary user can have other clocks than home's there, but a body can. So such a guest keeps its
//! lead from host to host, and goes to the near host in place of home. If it needs home's own kernel, the tracer
//! shifts its calls there.

use std::sync::Mutex;
use std::time::Duration;

use image::process_state::clocks::{Clocks, DRIFT_MAX};
use reasons::Reason;
use sys::thread::lock;

pub(crate) struct GuestClock {
    /// For how long home had slept when the guest got its clocks, in nanoseconds.
    slept_ns: i64,
    /// Its clocks when it was last captured.
    seen: Mutex<Clocks>,
}

fn slept_ns(now: Clocks) -> i64 {
    now.boottime_ns - now.monotonic_ns
}

/// Returns the clocks that a new guest gets, of the near host or of another.
pub(crate) fn for_guests(is_near: bool) -> Clocks {
    let mut now = Clocks::now();
    if !is_near && protocol::fault_injection::point("awake").is_err() {
        now.monotonic_ns += 3_600_000_000_000;
    }
    now
}

impl GuestClock {
    pub(crate) fn new() -> GuestClock {
        GuestClock {
            slept_ns: slept_ns(for_guests(false)),
            seen: Mutex::default(),
        }
    }

    /// Returns that of a child, or of the next program.
    pub(crate) fn inherited(&self) -> GuestClock {
        GuestClock {
            slept_ns: self.slept_ns,
            seen: Mutex::default(),
        }
    }

    /// Returns that of the captured guest on its next host.
    pub(crate) fn passed_on(&self) -> GuestClock {
        let next = match self.pause() > DRIFT_MAX {
            true => self.inherited(),
            false => GuestClock::new(),
        };
        next.note_captured(*lock(&self.seen));
        next
    }

    /// Returns what its CLOCK_MONOTONIC showed when it was captured, if home's does not show that yet.
    pub(crate) fn monotonic_ahead_ns(&self) -> Option<i64> {
        Some(lock(&self.seen).monotonic_ns).filter(|seen| *seen > Clocks::now().monotonic_ns)
    }

    /// Checks that the guest can run at home with home's clock.
    pub(crate) fn check(&self) -> Result<(), Reason> {
        let lead = Duration::from_nanos(
            (slept_ns(Clocks::now()) - self.slept_ns)
                .try_into()
                .unwrap_or(0),
        );
        match lead.max(self.pause()) {
            lead if lead > DRIFT_MAX => Err(Reason::ClockAhead(lead.as_secs_f64().round() as u64)),
            _ => Ok(()),
        }
    }

    pub(crate) fn note_captured(&self, seen: Clocks) {
        *lock(&self.seen) = seen;
    }

    /// Returns the time until home's clocks show what the guest had seen when it was captured.
    pub(crate) fn pause(&self) -> Duration {
        Clocks::now().behind(*lock(&self.seen))
    }
}
