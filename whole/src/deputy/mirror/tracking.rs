//! Home's own changes: how they are found, and what the replica is told of them.

mod adoption;
pub(super) mod audits;
mod compare;
pub(super) mod events;
pub(super) mod versions;
pub(super) mod watch;
