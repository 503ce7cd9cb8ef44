//! Measures [home's clocks](home_clocks) before a body is made.

mod home_clocks;

use std::sync::Mutex;
use std::time::{Duration, Instant};

use image::process_state::clocks::Clocks;
use protocol::LaneError;
use sys::thread::lock;

use crate::lanes::Lanes;
use crate::lanes::client::CallLane;
use home_clocks::HomeClocks;

/// Uncertainty that is good enough, beyond the link's round trip.
const DOUBT_MAX: Duration = Duration::from_micros(300);
/// Longest time for measuring better while a process is stopped.
const WORTH_MAX: Duration = Duration::from_secs(2);

/// Sends the request that follows the measurement.
type Next<'a> = &'a dyn Fn(&mut CallLane) -> Result<(), LaneError>;

/// What this host knows of home's clocks.
#[derive(Default)]
pub(crate) struct ClockSync(Mutex<HomeClocks>);

impl ClockSync {
    /// See [`HomeClocks::ahead`].
    pub(crate) fn ahead(&self, current: Clocks) -> Option<Clocks> {
        lock(&self.0).ahead(current)
    }

    /// Asks home for the time of its clocks, on a lane bound to thread `tid`, and has the `next` request sent. Returns the
    /// lane and the time. `patience`: for how long more answers are worth their time.
    ///
    /// # Errors
    /// Home cannot be asked. A body must not be made then: its clocks would be wrong by any time.
    pub(crate) fn compare(
        &self,
        lanes: &Lanes,
        tid: i32,
        patience: Duration,
        next: Next<'_>,
    ) -> Result<(CallLane, Clocks), LaneError> {
        let ask = || {
            let mut link = lanes.bound_to(tid)?;
            let seen = self.clocks_by(&mut link, patience, next)?;
            Ok((link, seen))
        };
        ask().or_else(|error: LaneError| {
            // A lane can be lost though home is not.
            tracing::debug!("ask for home's clocks: {error}");
            ask()
        })
    }

    /// Asks until the answers are precise enough, or have taken too long. If earlier ones still are, one more suffices, and
    /// the `next` request does not wait for it.
    fn clocks_by(
        &self,
        link: &mut CallLane,
        patience: Duration,
        next: Next<'_>,
    ) -> Result<Clocks, LaneError> {
        let fault = protocol::fault_injection::point("clocks");
        fault.map_err(|source| LaneError::Io {
            doing: "asking home for the time",
            source,
        })?;
        let doubt = || lock(&self.0).doubt(Clocks::now()).unwrap_or(Duration::MAX);
        // No answer can be more precise than the link's round trip.
        let is_precise = |link: &CallLane| doubt() < DOUBT_MAX + link.round_trip_time() * 5 / 4;
        let ask = |link: &mut CallLane, behind: Next<'_>| {
            let trip = link.clocks(behind)?;
            lock(&self.0).learn(&trip);
            Ok::<_, LaneError>(trip.home)
        };
        if is_precise(link) {
            return ask(link, next);
        }
        let since = Instant::now();
        loop {
            let seen = ask(link, &|_| Ok(()))?;
            // On a busy node an answer may take a second. A clock that is wrong by half of that is worse than a
            // longer pause.
            let worth = doubt().saturating_mul(4).min(WORTH_MAX).max(patience);
            if is_precise(link) || since.elapsed() > worth {
                return next(link).map(|()| seen);
            }
        }
    }
}
