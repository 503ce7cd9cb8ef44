//! Migration as the tracer drives it: the [phases](super::table) of a process. [`crate::migration`] moves images and pages.

pub(super) mod bound;
mod groups;
mod onward;
mod postcopy_in;
mod precopy_in;
mod precopy_out;
mod recall;
pub(super) mod refused_instructions;
mod requests;
pub(super) mod splitting;
mod stopping;
mod stranded;
mod to_home;
pub(super) mod to_host;
mod without_host;
