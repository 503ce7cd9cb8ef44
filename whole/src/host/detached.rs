//! A detached job on its host: what is kept of it, and the way to its runtime.

pub(super) mod door;
pub(super) mod input;
pub(super) mod job;
pub(super) mod relay;
mod transcript;
