//! Requests of `migrate`, `mosps` and `mosd` to a job.

mod dump;
pub(crate) mod migrate;
pub(crate) mod server;
