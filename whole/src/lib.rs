//! `mosexec --whole`: a job runs on one host as ordinary processes, in a container whose root is a replica of home's
//! files. `docs/design/whole.md` has the rules and their reasons.
//!
//! Three programs stand on what they share, and none imports another: `tests/tests/layers.rs` checks that.
//!
//! | program | module | job |
//! |---|---|---|
//! | | `shared` | messages, streams, saved changes |
//! | mosexec | `client` | describes the job, mirrors its terminal, passes on signals, ends as the job has |
//! | the *deputy*, at home | `deputy` | one for each container: serves files and streams, and lingers |
//! | the runtime, on the host | `host` | serves the container's root, sends the log, starts jobs |
//! | tests | `fuzzing` | the decoders' targets |
//! | | `histories` | seeded histories of a replica and a mirror |
//!
//! A write takes this way:
//!
//! | on the host | at home |
//! |---|---|
//! | 1. `host/fuse/writes.rs` | 5. `deputy/log_receiver.rs` |
//! | 2. `host/files/writes.rs` | 6. `deputy/mirror/applying/log.rs` |
//! | 3. `host/files/spool.rs` | 7. `deputy/mirror/applying/writes.rs` |
//! | 4. `host/log_sender.rs` | |
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod client;
mod deputy;
pub mod fuzzing;
#[cfg(test)]
mod histories;
pub mod host;
mod shared;

pub use protocol::messages::supervisor_setup::Borrowed;
pub use shared::detached::{DetachedJob, check_name, detached_jobs};
pub use shared::job::Work;
pub use shared::requests::{Container, Description, Purpose, containers};
pub use shared::setup::{DEPUTY, RECONNECTOR};

pub use client::detached::{collect::attach, detach, reconnect};
pub use client::tasks::{keep, stand_for};
pub use client::{Options, Ran, Wanted, is_within, run};
pub use deputy::serve;
pub use shared::{life, wire};
