//! Requests between programs of one node: tools, jobs and the node daemon.

pub mod daemon;
pub mod door;
pub mod job;
pub mod job_daemon;
pub mod job_setup;
pub mod json_line;
pub mod lanes;
pub mod paths;
pub mod reason;
pub mod relay;
pub mod scheduling;
pub mod server;
pub mod slurm;
pub mod ssh_login;
pub mod task;
