//! What the home proxy knows of each process and thread, and the inbox of the tracer. Data only: nothing here traces.

pub(crate) mod captured;
pub(crate) mod deputies;
pub(crate) mod deputy;
pub(crate) mod inbox;
pub(crate) mod phases;
pub(crate) mod table;
pub(crate) mod tables;
pub(crate) mod tracee;
