//! Guests of other nodes: their runtimes, their cache, and sending them home.

pub(crate) mod cache;
pub(crate) mod expel;
pub(crate) mod guests;
pub(crate) mod oom_guard;
pub(crate) mod runtimes;
