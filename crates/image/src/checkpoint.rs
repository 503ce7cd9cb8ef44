//! A job as a file, and the processes that are restarted from it.

mod check;
pub mod credentials;
pub mod file;
mod first_release;
pub mod processor;
pub mod read;
pub mod restart;
pub mod schema;
mod single_process;
pub mod timers;
