//! When the command has ended, its job holds nothing of the user's: a disk can be unmounted at once, and no file appears later.
//!
//! The command is still stopped while the job ends. The home proxy then executes itself anew, which ends its threads and closes all that they
//! have open or mapped. It is still the tracer afterwards, and only releases the command.

use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use node::api::daemon::{Client, Request};
use sys::{pidfd, ptrace};

use crate::job::Job;
use crate::process::kin;

/// The argument before the id of the stopped thread.
const RELEASE: &str = "--release";
/// Longest wait for each other program of the job.
const TIMEOUT_MS: u16 = 5000;

/// Waits until the job's other programs on this machine have written their caches, and have left its directory.
pub(crate) fn await_helpers(job: &Job) {
    if job
        .setup
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.daemon.is_some())
    {
        // A daemon that has ended holds nothing.
        let _ = Client::connect().and_then(|daemon| {
            daemon
                .within(Duration::from_millis(TIMEOUT_MS.into()))?
                .ask(&Request::JobEnds)
        });
    }
    for host in job.hosts.all() {
        // The pid of one that was lost may be another process's by now.
        let is_ours = |pid: &i32| {
            kin::parent(*pid) == std::process::id().cast_signed()
                || job.confined.is_some() && !host.is_lost()
        };
        let Some(pid) = host
            .runtime
            .get()
            .map(|pid| pid.cast_signed())
            .filter(is_ours)
        else {
            continue;
        };
        let Ok(runtime) = pidfd::open(pid) else {
            continue;
        };
        match host.abilities() {
            // It may have become ready only just now.
            Some(_) => host.tell(&protocol::messages::control::ToHost::Shutdown),
            None => ptrace::kill_if_alive(pid),
        }
        let _ = poll(
            &mut [PollFd::new(runtime.as_fd(), PollFlags::POLLIN)],
            TIMEOUT_MS,
        );
    }
}

/// Executes this program anew, to release thread `tid`. If that fails, the end of this process releases it.
pub(crate) fn release(tid: i32) {
    let _ = Command::new("/proc/self/exe")
        .arg0("homenode-homeproxy")
        .args([RELEASE, &tid.to_string()])
        .current_dir("/")
        .exec();
}

/// Releases that thread, if this program has been executed for it. Returns whether it has.
pub(crate) fn finish_release() -> bool {
    let mut words = std::env::args_os().skip(1);
    let is_meant = words.next().is_some_and(|word| word == RELEASE);
    let Some(tid) = words
        .next()
        .filter(|_| is_meant)
        .and_then(|word| word.to_str()?.parse().ok())
    else {
        return false;
    };
    detach(tid);
    true
}

fn detach(tid: i32) {
    // After an error the end of this process does both.
    let _ = sys::process::discard(2..3).and_then(|()| ptrace::detach(tid, 0));
}
