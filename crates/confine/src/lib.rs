//! `mosexec --confine`: home's kernel keeps a job to what it was given, whatever its hosts ask for.
//!
//! ```text
//! broker                       not confined: starts runtimes here, removes the job's own directories
//! ┌ outer Landlock domain ──   the job's files; no capabilities, no signals or tracing outside
//! │ home proxy                 also the network, and its cache
//! │ ┌ inner domain ─────────   no sockets outside; a seccomp filter, whose listener is in the home proxy
//! │ │ the job, deputies too
//! ```
//!
//! | file | concept |
//! |---|---|
//! | `grants.rs`, `git_settings.rs` | which files a job gets |
//! | `domain.rs` | the two Landlock domains |
//! | `calls.rs` | the table of calls that the filter notifies |
//! | `supervisor.rs` | their answers: what Landlock does not cover |
//! | `hints.rs` | what was denied, and the options that would allow it |
//! | `own_shm.rs` | the job's own `/dev/shm` |
//! | `caller.rs`, `attributes.rs` | arguments of such a call; changes of modes, owners and times |
//! | `broker.rs` | the process outside |
#![forbid(unsafe_code)]

mod attributes;
mod caller;
pub mod calls;
pub mod domain;
mod git_settings;
pub mod grants;
pub mod hints;
pub mod own_shm;
pub mod supervisor;

pub mod broker;
