//! `mosexec --whole`: a job runs on one host as ordinary processes, in a container whose root is a replica of home's files.
//! `docs/design/whole.md` has the rules and their reasons.
//!
//! | process | module | job |
//! |---|---|---|
//! | mosexec | `client` | describes the job, mirrors its terminal, passes on signals, ends as the job has |
//! | the *deputy*, at home | `deputy`, `mirror` | one for each container: serves files and streams, and lingers |
//! | the runtime, on the host | `host` | serves the container's root, sends the log, starts jobs |
//! | all | `wire`, `local`, `requests`, `console`, `job`, `view`, `record`, `sockets` | messages |
//! | after a failure | `journal`, `untold`, `saved` | incomplete files, messages that wait, changes that did not reach home |
//! | both ends | `stream`, `outbox`, `clock`, `threads` | relaying and pacing |
#![forbid(unsafe_code)]

mod client;
mod clock;
mod console;
mod deputy;
mod encoding;
mod entries;
mod flow;
pub mod fuzzing;
#[cfg(test)]
mod histories;
pub mod host;
mod interpreters;
mod job;
mod journal;
mod local;
mod mirror;
mod outbox;
mod pty;
mod record;
mod requests;
mod saved;
mod setup;
mod sockets;
mod stream;
mod threads;
mod untold;
mod view;
pub mod wire;

pub use client::{Options, Wanted, is_within, run};
pub use deputy::serve;
pub use job::Task;
pub use requests::{Container, Description, containers};
pub use setup::{Confined, DEPUTY};

/// A directory with more subdirectories is a collection of unrelated things, such as packages. Prefetching does not pass through it.
const SUBDIRECTORIES_MAX: usize = 48;

/// Returns a path that leads to an open file, for calls that take no descriptor.
fn by_proc(fd: &impl std::os::fd::AsRawFd) -> std::path::PathBuf {
    format!("/proc/self/fd/{}", fd.as_raw_fd()).into()
}
