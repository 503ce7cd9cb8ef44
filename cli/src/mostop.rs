//! `mostop`: nodes and processes of jobs, as they are now.

use std::io::Write;
use std::process::ExitCode;

use crate::top::{self, Options};

/// The command line, for the manual and the completions.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs the program, which has this `version`.
pub fn main(version: &'static str) -> ExitCode {
    match top::run(crate::parse(version)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Fails if the terminal is gone: sys::say! would panic.
            let _ = writeln!(std::io::stderr(), "mostop: {error:#}");
            ExitCode::FAILURE
        }
    }
}
