//! Resources used by processes, and their history.

pub(crate) mod advice;
pub(crate) mod call_counts;
pub(crate) mod counting_filter;
pub(crate) mod cpu_time;
pub(crate) mod fact;
pub(crate) mod idle_time;
pub(crate) mod lane_meter;
pub(crate) mod ledger;
pub(crate) mod life;
pub(crate) mod narrator;
pub(crate) mod obstacles;
pub(crate) mod profile;
pub(crate) mod report;
pub(crate) mod stats;
mod tasks;
pub(crate) mod timeline;
pub(crate) mod waits;
