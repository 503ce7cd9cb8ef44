//! A node that is revoked loses its guests here, and this node's jobs stop using it. Their lanes have secrets of their own,
//! which would outlast its key.

use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::signal::Signal;
use node::api::job;
use node::supervisor_process;

use crate::members::{Member, Members, Membership};
use crate::{Daemon, STACK_BYTES};

/// Longest wait for a job to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the names of the nodes that were members `before` and are revoked `now`.
fn newly_revoked(before: &Members, now: &Members) -> Vec<String> {
    let is_revoked = |member: &&Member| {
        let entry = now.entry(&member.key);
        entry.is_some_and(|entry| entry.membership == Membership::Revoked)
    };
    before
        .present()
        .filter(is_revoked)
        .map(|member| member.name.clone())
        .collect()
}

/// Cuts off the nodes that a change of the list has revoked, on a thread of its own.
pub(crate) fn enforce(daemon: &Daemon, before: &Members, now: &Members) {
    let (names, own) = (newly_revoked(before, now), daemon.me.to_string());
    if names.is_empty() {
        return;
    }
    let cut_off = move || {
        let runtimes = supervisor_process::of_node(&own);
        for runtime in runtimes
            .iter()
            .filter(|runtime| names.contains(&runtime.home))
        {
            // ESRCH: it has ended.
            let _ = sys::pidfd::send_signal(runtime.pidfd.as_fd(), Signal::SIGKILL as i32);
        }
        let answers = job::ask_all(|client| client.within(ANSWER_TIMEOUT).revoke(&own, &names));
        for (proxy, answer) in answers.unwrap_or_default() {
            if let Err(error) = answer {
                tracing::warn!(
                    "the job of home proxy {proxy} may still use a revoked node: {error:#}"
                );
            }
        }
    };
    if let Err(error) = sys::thread::spawn("revocation", STACK_BYTES, cut_off) {
        tracing::error!("jobs may still use a revoked node: {error}");
    }
}
