//! Makes the lanes of guests' threads, and keeps some for the next births.

pub(crate) mod client;
mod fences;

use std::sync::{Arc, Mutex};
use std::thread::Builder;

use protocol::LaneError;
use sys::thread::lock;

use crate::background::STACK_BYTES;
use crate::delegations::Delegations;
use crate::home::Home;
use crate::round_trip;
use crate::shared_objects::SharedObjects;
use client::CallLane;
use fences::Fences;

/// Most unbound lanes that are kept, and the same if home is far.
const SPARE_MAX: usize = 4;
const FAR_SPARE_MAX: usize = 64;
/// Most threads that open lanes for one process.
const OPENERS_MAX: usize = 48;

pub(crate) struct Lanes {
    home: Arc<Home>,
    objects: Arc<SharedObjects>,
    delegations: Arc<Delegations>,
    /// Whether lanes report how long their threads have waited.
    times_waits: bool,
    spare: Mutex<Vec<CallLane>>,
}

impl Lanes {
    pub(crate) fn new(
        home: &Arc<Home>,
        objects: &Arc<SharedObjects>,
        delegations: &Arc<Delegations>,
        times_waits: bool,
    ) -> Lanes {
        Lanes {
            home: Arc::clone(home),
            objects: Arc::clone(objects),
            delegations: Arc::clone(delegations),
            times_waits,
            spare: Mutex::default(),
        }
    }

    /// Opens a lane on which nothing was sent yet.
    pub(crate) fn open(&self) -> Result<CallLane, LaneError> {
        CallLane::over(
            self.home.lane()?,
            Fences::new(&self.objects, &self.delegations),
        )
    }

    /// Returns a lane that is to be bound to a thread.
    pub(crate) fn unbound(&self) -> Result<CallLane, LaneError> {
        let spare = lock(&self.spare).pop();
        let mut lane = spare.map_or_else(|| self.open(), Ok)?;
        lane.time_waits(self.times_waits);
        Ok(lane)
    }

    /// Returns a lane for thread `tid`.
    pub(crate) fn bound_to(&self, tid: i32) -> Result<CallLane, LaneError> {
        let mut lane = self.unbound()?;
        lane.bind(tid)?;
        Ok(lane)
    }

    /// Returns a lane for each of these threads. They are opened side by side.
    pub(crate) fn bound_to_each(&self, tids: &[i32]) -> Result<Vec<CallLane>, LaneError> {
        let bind = |tids: &[i32]| -> Result<Vec<_>, _> {
            tids.iter().map(|tid| self.bound_to(*tid)).collect()
        };
        if !round_trip::is_long() {
            return bind(tids);
        }
        std::thread::scope(|scope| {
            let start = |part| {
                let opener = Builder::new()
                    .name("lane-opener".into())
                    .stack_size(STACK_BYTES);
                (part, opener.spawn_scoped(scope, move || bind(part)))
            };
            let parts = tids.chunks(tids.len().div_ceil(OPENERS_MAX).max(1));
            let mut all = Vec::new();
            for (part, opener) in Vec::from_iter(parts.map(start)) {
                let opened = opener.ok().and_then(|opener| opener.join().ok());
                all.extend(opened.unwrap_or_else(|| bind(part))?);
            }
            Ok(all)
        })
    }

    /// Takes back the lane of a thread that has ended.
    pub(crate) fn recycle(&self, lane: CallLane) {
        let mut spare = lock(&self.spare);
        let most = if round_trip::is_long() {
            FAR_SPARE_MAX
        } else {
            SPARE_MAX
        };
        if spare.len() < most {
            spare.push(lane);
        }
    }
}
