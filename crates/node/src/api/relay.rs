//! The relay between tools and a job that has a pid namespace of its own, as a restarted one has.
//!
//! The mosexec that has made the namespace stays outside of it, and answers as if it were the job's home
//! proxy. It translates pids, and checks users, whom a user namespace cannot tell apart.
//!
//! ```text
//! mosexec ── init ─┬─ the command
//!  (relay)         └─ guard ── home proxy
//! ```

use std::collections::HashMap;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use sys::thread::SMALL_STACK_BYTES;

use super::job::{self, Client, REQUEST_BYTES_MAX, Reply, Request, TOOL_TIMEOUT, TOOLS};
use super::json_line;
use super::server::serve_each;
use crate::supervisor_process::children;

/// Generations from a home proxy up to its relay.
const GENERATIONS: usize = 3;

/// Longest time that a job which has ended waits for answers under way.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits for the answers under way when it is dropped. The job may end by what a tool has asked for.
pub struct Relay(Arc<()>);

impl Drop for Relay {
    fn drop(&mut self) {
        let since = Instant::now();
        while Arc::strong_count(&self.0) > 1 && since.elapsed() < LAST_ANSWERS_TIMEOUT {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Starts to serve tools for the job below this process's child `init`.
///
/// # Errors
/// The address is taken, or there is no thread.
pub fn start(init: i32) -> std::io::Result<Relay> {
    let listener = job::listen(std::process::id().cast_signed())?;
    let relay = Relay(Arc::default());
    let answers = Arc::downgrade(&relay.0);
    let serve = move |stream, _place| {
        let _under_way = answers.upgrade();
        if let Err(error) = serve(init, stream) {
            tracing::debug!("a tool: {error:#}");
        }
    };
    let listen = move || serve_each(listener.incoming(), TOOLS, || true, serve);
    sys::thread::spawn("relay", SMALL_STACK_BYTES, listen).map(|_| relay)
}

fn serve(init: i32, stream: UnixStream) -> anyhow::Result<()> {
    let user = getsockopt(&stream, PeerCredentials)?.uid();
    stream.set_read_timeout(Some(TOOL_TIMEOUT))?;
    stream.set_write_timeout(Some(TOOL_TIMEOUT))?;
    let line = json_line::read(&stream, REQUEST_BYTES_MAX)?;
    let answer = pass_on(init, user, &line).map_err(|error| format!("{error:#}"));
    Ok(json_line::write(&stream, &answer)?)
}

fn pass_on(init: i32, user: u32, line: &str) -> anyhow::Result<Reply> {
    let own = sys::process::ids().uid;
    ensure!(
        user == own || user == 0,
        "user {user} may not see or move processes of user {own}"
    );
    let mut request = serde_json::from_str(line).context("the request is not understood")?;
    let mut outer = outer_pids(init);
    match &mut request {
        Request::List
        | Request::Dump { .. }
        | Request::Task(..)
        | Request::Signal { .. }
        | Request::Revoke { .. }
        | Request::Migrate { job: true, .. } => {}
        Request::Migrate { pid, .. }
        | Request::Checkpoint { pid, .. }
        | Request::Examine { pid }
        | Request::Describe { pid } => {
            let wanted = command_of(*pid).unwrap_or(*pid);
            let found = outer.iter().find(|(_, outer)| **outer == wanted);
            *pid = *found.context("there is no such process in the job")?.0;
        }
    }
    let mut reply = Client::of_namespace(&init.to_string())?.ask(&request)?;
    let translate = |outer: &HashMap<i32, i32>, pid: &mut i32| {
        outer.get(pid).map(|found| *pid = *found).is_some()
    };
    match &mut reply {
        Reply::Migrated(migrated) => {
            outer.extend(outer_pids(init));
            migrated.moved.retain_mut(|pid| translate(&outer, pid));
            migrated
                .stayed
                .retain_mut(|(pid, _)| translate(&outer, pid));
        }
        // A process that was born meanwhile is in the next listing.
        Reply::Listed(listing) => listing.processes.retain_mut(|process| {
            translate(&outer, &mut process.pid) && translate(&outer, &mut process.parent)
        }),
        Reply::Saved
        | Reply::Revoked
        | Reply::Examined
        | Reply::Noted
        | Reply::Described(_)
        | Reply::Dumped(_) => {}
    }
    Ok(reply)
}

/// The numbers in a line of `/proc/PID/status`; none if the process has ended.
fn numbers(pid: i32, name: &str) -> Vec<i32> {
    sys::proc_text::numbers_field(&sys::proc_text::status(pid), name)
}

/// Pids here of `init` and its descendants, by their pids in its namespace.
fn outer_pids(init: i32) -> HashMap<i32, i32> {
    let depth = numbers(init, "NSpid:").len().saturating_sub(1);
    let (mut found, mut due) = (HashMap::new(), vec![init]);
    while let Some(pid) = due.pop() {
        if let Some(inner) = numbers(pid, "NSpid:").get(depth)
            && found.insert(*inner, pid).is_none()
        {
            due.extend(
                children(pid.cast_unsigned())
                    .into_iter()
                    .map(u32::cast_signed),
            );
        }
    }
    found
}

/// The command of the job for which process `pid` is the relay, if it is one: the first child of its init.
pub fn command_of(pid: i32) -> Option<i32> {
    let name = sys::proc_text::read(format!("/proc/{pid}/comm")).ok()?;
    let [init] = children(pid.cast_unsigned())[..] else {
        return None;
    };
    let is_init = numbers(init.cast_signed(), "NSpid:").last() == Some(&1);
    let command = children(init).first()?.cast_signed();
    (name == "mosexec\n" && is_init).then_some(command)
}

/// Connects to process `pid` if it is a relay.
pub(super) fn of_mosexec(pid: i32) -> Option<Client> {
    command_of(pid)?;
    Client::of_job(pid).ok()?
}

/// Connects to the relay of home proxy `proxy`.
pub(super) fn above(proxy: i32) -> Option<Client> {
    let parent = |pid: &i32| numbers(*pid, "PPid:").first().copied();
    of_mosexec(std::iter::successors(Some(proxy), parent).nth(GENERATIONS)?)
}
