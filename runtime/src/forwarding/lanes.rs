//! Makes the lanes of guests' threads, and keeps some for the next births.

use std::sync::{Arc, Mutex};

use protocol::LaneError;
use sys::thread::lock;

use super::client::CallLane;
use super::fences::Fences;
use crate::files::delegations::Delegations;
use crate::files::shared_objects::SharedObjects;
use crate::home::Home;

/// Most unbound lanes that are kept.
const SPARE_MAX: usize = 4;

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

    /// Takes back the lane of a thread that has ended.
    pub(crate) fn recycle(&self, lane: CallLane) {
        let mut spare = lock(&self.spare);
        if spare.len() < SPARE_MAX {
            spare.push(lane);
        }
    }
}
