//! The Slurm job that a process belongs to. All of its programs find [its daemon](super::job_daemon) by user and job.

use nix::unistd::geteuid;

/// The Slurm job that this process belongs to.
#[derive(Debug)]
pub struct Job {
    /// Number of the job.
    pub id: String,
    /// Abstract name of its daemon's socket.
    pub socket: String,
}

/// The job that the environment names.
#[must_use]
pub fn job() -> Option<Job> {
    let id = std::env::var("SLURM_JOB_ID").ok()?;
    let is_number = (1..=20).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_digit());
    let socket = format!("homenode-slurm-{}-{id}", geteuid());
    is_number.then_some(Job { id, socket })
}
