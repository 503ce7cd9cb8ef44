//! The tools that show and move the processes of jobs, and manage the cluster.
//!
//! | file | concept |
//! |---|---|
//! | `mosctl.rs`, `mosmigrate.rs`, `mosps.rs`, `mostop.rs` | the programs and their command lines |
//! | `processes.rs` | processes of jobs: listed, put in rows and columns, explained |
//! | `guests.rs` | processes of other nodes that run here |
//! | `table.rs` | aligned columns |
//! | `top.rs` | `mostop`: nodes and processes on a terminal |
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod detached;
pub mod guests;
pub mod mosctl;
pub mod mosmigrate;
pub mod mosps;
pub mod mostop;
mod output;
pub mod processes;
pub mod table;
pub mod top;

/// Parses the command line of a program with this `version`. Exits after help, or wrong usage.
fn parse<T: clap::Parser>(version: &'static str) -> T {
    let matches = T::command().version(version).get_matches();
    T::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}
