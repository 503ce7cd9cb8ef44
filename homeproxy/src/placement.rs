//! Decides where programs run.

pub(crate) mod ask_daemon;
pub(crate) mod bound;
pub(crate) mod new_programs;
mod peers;
pub(crate) mod prefetch;
pub(crate) mod program_files;
pub(crate) mod program_usage;
pub(crate) mod send_back;
pub(crate) mod traffic;
pub(crate) mod ushering;
