//! Processes and pages on the wire, in both directions.

pub(crate) mod arrival;
pub(crate) mod files;
pub(crate) mod postcopy;
pub(crate) mod precopy;
pub(crate) mod templates;
