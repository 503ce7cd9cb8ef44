//! A guest's system call, from the seccomp notification to the answer.

mod absent;
pub(crate) mod cached;
pub(crate) mod client;
pub(crate) mod dispatch;
mod forward;
mod interrupted;
pub(crate) mod latency;
mod low_water;
pub(crate) mod own_calls;
pub(crate) mod piped;
pub(crate) mod prefetch;
mod receive_all;
pub(crate) mod remote_call;
pub(crate) mod round_trip;
pub(crate) mod sharing;
mod small_files;
mod socket_timeout;
pub(crate) mod terminal_signals;
pub(crate) mod trace;
pub(crate) mod workers;
pub(crate) mod write_behind;
