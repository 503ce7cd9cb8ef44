//! Runs programs natively and under `mosexec` and compares everything that can be seen of a run:
//! standard output, standard error, status, the files left behind, and that nothing else is left.
//!
//! * [`Case`]: what to run, with which input and files, and what is expected of it natively.
//! * [`Way`]: how to run it. A new way of running is a new line there and nothing else.
//! * [`check`]: runs a case in one way and compares it with the native run.
//! * [`guest`]: the case of a C program of `guests/`, which is built on demand.
//! * [`Holds`]: holds a thread of Homenode at one of its events, to force a race.
//! * [`corpus`]: third-party programs, likewise.
//! * [`testbed`]: clusters of node daemons on this machine.
//! * [`http`]: requests to what the daemons serve.
//! * [`fuzz`]: random sequences of system calls, compared in the same way.
//!
//! A process that runs cases is the subreaper of all it starts, so that no daemon, home proxy or
//! runtime can outlive its test unseen. Runs within one process take turns.

mod case;
mod check;
pub mod corpus;
pub mod fuzz;
mod guest;
mod holds;
pub mod http;
mod moves;
mod power_cuts;
mod processes;
mod random;
mod run;
mod tree;
mod way;

pub use case::{BOUND_TO_HOME, Case, Status};
pub use check::check;
pub use guest::{FINDABLE, guest, guest_names, guest_program, linker};
pub use holds::Holds;
pub use processes::{Process, kill_together};
pub use random::{Random, seed};
pub use run::{Outcome, Running, migrate};
pub use testbed::PATIENCE;
pub use testbed::programs::{CleanEnvironment, PATH, mosexec, tool};
pub use tree::files;
pub use way::{InSuite, Way, can_confine, has_post_copy};
