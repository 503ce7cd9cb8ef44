//! Decides where programs run.

pub(crate) mod ask_daemon;
pub(crate) mod prefetch;
pub(crate) mod program_files;
pub(crate) mod program_usage;
pub(crate) mod sharing;
pub(crate) mod traffic;
pub(crate) mod ushering;
