//! Runs programs natively and under `mosexec` and compares everything that can be seen of a run:
//! standard output, standard error, status, the files left behind, and that nothing else is left.
//!
//! * [`Case`]: what to run, with which input and files, and what is expected of it natively.
//! * [`Way`]: how to run it. A new way of running is a new line there and nothing else.
//! * [`check`]: runs a case in one way and compares it with the native run.
//! * [`guest`]: the case of a C program of `guests/`, which is built on demand.
//! * [`Holds`]: holds a thread of Homenode at one of its events, to force a race.
//! * [`corpus`]: third-party programs, likewise.
//! * [`cluster`]: node daemons on this machine.
//! * [`hosts`]: network namespaces for them, with links that can be cut.
//! * [`http`]: requests to what the daemons serve.
//! * [`fuzz`]: random sequences of system calls, compared in the same way.
//!
//! A process that runs cases is the subreaper of all it starts, so that no daemon, home proxy or
//! runtime can outlive its test unseen. Runs within one process take turns.

mod case;
mod check;
pub mod cluster;
pub mod corpus;
pub mod fuzz;
mod guest;
mod holds;
pub mod hosts;
pub mod http;
mod power_cuts;
mod processes;
mod random;
mod run;
mod tree;
mod way;

pub use case::{BOUND_TO_HOME, Case, Status};
pub use check::check;
pub use guest::{guest, guest_names, guest_program};
pub use holds::Holds;
pub use processes::Process;
pub use random::{Random, seed};
pub use run::{Outcome, Running, migrate};
pub use tree::files;
pub use way::{InSuite, Way, can_confine, has_post_copy, mosexec};

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// How long a test waits for an event. Only a hang may take this long, also on a slow and busy machine.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// The `PATH` of every run, and where the tests look for tools: Debian's own, so that no shim of a
/// developer's machine gets in between.
pub const PATH: &str = "/usr/local/bin:/usr/bin:/bin:/usr/local/sbin:/usr/sbin:/sbin";

/// The environment in which tests run commands.
pub trait CleanEnvironment {
    /// Leaves only [`PATH`], and what the test's runner has said about recordings and delays.
    fn clean_env(&mut self) -> &mut Self;
}

impl CleanEnvironment for Command {
    fn clean_env(&mut self) -> &mut Self {
        let kept = [recorder::DIRECTORY, recorder::schedule::DELAYS];
        let kept = kept.map(|name| Some((name, std::env::var_os(name)?)));
        let cleared = self.env_clear().env("PATH", PATH);
        cleared.envs(kept.into_iter().flatten())
    }
}

/// Where this tool is, if it is installed.
#[must_use]
pub fn tool(name: &str) -> Option<PathBuf> {
    PATH.split(':')
        .map(|dir| Path::new(dir).join(name))
        .find(|file| file.is_file())
}
