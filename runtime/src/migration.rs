//! Processes and pages on the wire, in both directions.

pub(crate) mod files;
pub(crate) mod images;
pub(crate) mod postcopy;
pub(crate) mod precopy;
pub(crate) mod templates;
