//! Images and pages on the wire, in both directions.

pub(crate) mod deputy_memory;
pub(crate) mod onward;
pub(crate) mod page_lanes;
pub(crate) mod refused_instructions;
pub(crate) mod requests;
pub(crate) mod to_home;
pub(crate) mod to_host;
