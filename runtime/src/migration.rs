//! Processes and pages on the wire, in both directions, and how far home's clocks are ahead.

pub(crate) mod arrival;
pub(crate) mod clock_sync;
pub(crate) mod home_clocks;
pub(crate) mod page_stage;
pub(crate) mod phase;
pub(crate) mod postcopy;
pub(crate) mod precopy;
pub(crate) mod templates;
