//! A replica's log: how its changes are made at home, and what becomes of those that cannot be.

mod attempts;
mod attributes;
pub(super) mod conflicts;
mod create;
mod durability;
pub(super) mod failures;
pub(crate) mod log;
mod names;
pub(super) mod unfinished;
mod writes;
