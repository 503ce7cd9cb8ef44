//! Decides where programs run.

pub(crate) mod ask_daemon;
pub(crate) mod bound;
pub(crate) mod offers;
pub(crate) mod placer;
pub(crate) mod prefetch;
pub(crate) mod program_usage;
pub(crate) mod send_back;
mod steps;
pub(crate) mod traffic;
pub(crate) mod ushering;
