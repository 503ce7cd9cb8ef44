//! A node that is revoked loses its guests here, and this node's jobs stop using it. Their lanes have secrets of their own,
//! which would outlast its key.

use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::ensure;
use nix::sys::signal::Signal;
use node::api::daemon::Revoked;
use node::api::job;
use node::supervisor_process;
use sys::thread::lock;

use super::members::{Member, Members, Membership};
use crate::{Daemon, STACK_BYTES};

/// Longest wait for a job to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Revokes node `name`, and `with_admitted` all that have joined through it. For those it may have been revoked before.
pub(crate) fn revoke(daemon: &Daemon, name: &str, with_admitted: bool) -> anyhow::Result<Revoked> {
    daemon.check_is_full_member()?;
    let members = lock(&daemon.members).clone();
    let present = members.by_name(name);
    let was_revoked = |member: &&Member| {
        with_admitted && member.name == name && member.membership == Membership::Revoked
    };
    let earlier = members.entries().filter(was_revoked);
    // A node that has taken over the name of a revoked one is not meant, as long as that one has left any behind.
    let mut roots = Vec::from_iter(earlier.map(|member| member.key));
    let present = present.filter(|_| members.admitted_through(&roots, &daemon.me).is_empty());
    roots.extend(present.map(|member| member.key));
    ensure!(!roots.is_empty(), "there is no node {name}");
    ensure!(
        !roots.contains(&daemon.me),
        "a node does not revoke itself; mosctl leave"
    );
    let mut kept = members.admitted_through(&roots, &daemon.me);
    let going = Vec::from_iter(
        present
            .into_iter()
            .chain(kept.extract_if(.., |_| with_admitted)),
    );
    for member in &going {
        daemon.change_member(&member.key, |member| {
            member.membership = Membership::Revoked
        })?;
        daemon.event(&format!(
            "node {} was revoked: its key is refused from now on",
            member.name
        ));
    }
    let names = |members: Vec<&Member>| members.iter().map(|member| member.name.clone()).collect();
    Ok(Revoked {
        nodes: names(going),
        kept: names(kept),
    })
}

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
