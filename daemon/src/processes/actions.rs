//! What a user does to a process that is shown.

use std::os::fd::AsFd;

use anyhow::{Context, ensure};
use node::api::job::{self, Client, MOVE_TIMEOUT};
use sys::proc_text::stat::{self, Field};

use super::sample::Id;

/// A container answers one tool at a time, and waits two seconds for its host in each listing.
const CONTAINER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// Returns the start time of process `pid`, in clock ticks since the kernel's start.
pub fn began(pid: i32) -> Option<u64> {
    stat::field(pid, Field::StartTicks)
}

/// Checks what a job has listed. Root sees the jobs of all users, and one could name any process as its own, to have
/// root end it.
///
/// # Errors
/// The process belongs to no job.
pub fn check_job((pid, _): Id) -> anyhow::Result<()> {
    Client::of_process(pid).map(drop)
}

/// Moves a process, and waits for the outcome.
///
/// # Errors
/// Why it stays.
pub fn migrate(pid: i32, to: &str) -> anyhow::Result<()> {
    let client = Client::of_any(pid)?.within(MOVE_TIMEOUT);
    client.migrate(pid, false, to)?.check("migrate")
}

/// Sends a signal to a process of any job, whole or not.
///
/// # Errors
/// It has ended, or belongs to no job.
pub fn signal(id: Id, signal: i32) -> anyhow::Result<()> {
    let at_home = check_job(id).and_then(|()| signal_at_home(id, signal));
    at_home.or_else(|error| {
        let container = container_of(id).ok_or(error)?;
        container
            .within(CONTAINER_TIMEOUT)
            .signal(id.0, id.1, signal)
    })
}

fn signal_at_home((pid, since): Id, signal: i32) -> anyhow::Result<()> {
    let doing = || format!("send a signal to process {pid}");
    let pidfd = sys::pidfd::open(pid).with_context(doing)?;
    // Compare after opening: then the descriptor is that of the process that the user saw.
    ensure!(began(pid) == Some(since), "process {pid} has ended");
    sys::pidfd::send_signal(pidfd.as_fd(), signal).with_context(doing)
}

/// Finds the container of whole jobs that has a process. Its pid alone may be that of a process in another, too.
fn container_of(id: Id) -> Option<Client> {
    let has_it = |job: Client| {
        let listing = job.within(CONTAINER_TIMEOUT).list()?;
        let mut ids = listing.processes.iter().map(|it| (it.pid, it.began));
        Ok(listing.stand_ins.is_some() && ids.any(|listed| listed == id))
    };
    let mut answers = job::ask_all(has_it).ok()?.into_iter();
    let (deputy, _) = answers.find(|(_, has)| matches!(has, Ok(true)))?;
    Client::of_job(deputy).ok()?
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn only_the_process_that_was_shown_gets_a_signal() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = child.id().cast_signed();
        let since = began(pid).unwrap();
        let error = signal_at_home((pid, since + 1), 9).unwrap_err().to_string();
        assert_eq!(error, format!("process {pid} has ended"));
        signal_at_home((pid, since), 15).unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(15));
    }
}
