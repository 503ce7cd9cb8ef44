//! A guest's system call, from the seccomp notification to the answer.

pub(crate) mod client;
pub(crate) mod delegated;
pub(crate) mod fences;
mod forward;
pub(crate) mod interrupted;
pub(crate) mod latency;
mod long_writes;
mod low_water;
pub(crate) mod own_calls;
pub(crate) mod piped;
pub(crate) mod queries;
mod receive_all;
pub(crate) mod remote_call;
pub(crate) mod responder;
pub(crate) mod round_trip;
pub(crate) mod sharing;
mod socket_timeout;
pub(crate) mod terminal_signals;
pub(crate) mod trace;
pub(crate) mod workers;
