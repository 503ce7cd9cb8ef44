//! Calls that are right only while certain processes are at home. Such a call recalls them and waits; the caller may be one of them.
//!
//! | call | needs at home |
//! |---|---|
//! | one that seals a [memfd](crate::file_facts::memfds) against writing | the guests that may write it through a mapping |
//! | one that [exposes](crate::shared_files::SharedFiles::exposed_by) a shared file | the guests that have it mapped, if they can move |
//! | any with a path through `/proc/PID/map_files` | that process: its deputy has other mappings |

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use protocol::messages::calls::GONE;
use reasons::Reason;
use sys::errno::ERESTARTNOINTR;
use sys::thread::lock;
use syscalls::row::Arg;
use syscalls::wire::WireCall;

use crate::file_facts::memfds;
use crate::hosts::timeout;
use crate::inbox::Order;
use crate::job::Job;
use crate::process::deputy::{Deputy, DeputyThread};
use crate::user_message;

/// Interval at which the call checks whether it may proceed, and the one at which it repeats its recalls.
const CHECK_INTERVAL: Duration = Duration::from_micros(500);
const RECALL_INTERVAL: Duration = Duration::from_millis(100);
/// Longest wait. The process may be stopped, or wait for the caller in vfork(2).
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a process that could not migrate home is not recalled again.
const REFUSAL_TERM: Duration = Duration::from_secs(1);

/// Waits until `call`, which has the number `request` on its lane, may be executed. Otherwise returns its result.
pub(super) fn wait(
    job: &Job,
    thread: &DeputyThread,
    call: &WireCall<'_>,
    request: u64,
) -> Option<i64> {
    if let Some(fd) = memfds::seals_writes(call) {
        let meta = fs::metadata(format!("/proc/{}/fd/{fd}", thread.tid)).ok()?;
        let writers = || job.mapped.shared.writers_of(&meta);
        return recall(
            job,
            (thread, request),
            writers,
            (Reason::Sealing, Some(libc::EBUSY)),
        );
    }
    for (number, why) in job.mapped.shared.exposed_by(call, thread.deputy.pid) {
        let users = || job.mapped.shared.users_of(number);
        if let Some(result) = recall(job, (thread, request), users, (why, None)) {
            return Some(result);
        }
    }
    let pid = owner_of_map_files(thread, call)?;
    recall(
        job,
        (thread, request),
        || vec![pid],
        (Reason::MapFiles, Some(libc::ENOSYS)),
    )
}

/// Waits until none of the `needed` processes is a guest. If one has to stay on its host, the call fails with `errno`,
/// or is executed without one.
fn recall(
    job: &Job,
    (thread, request): (&DeputyThread, u64),
    needed: impl Fn() -> Vec<i32>,
    (why, errno): (Reason, Option<i32>),
) -> Option<i64> {
    let (since, mut recalled) = (Instant::now(), None::<Instant>);
    loop {
        let guests = Vec::from_iter(
            needed()
                .into_iter()
                .filter_map(|pid| job.deputies.deputy(pid)),
        );
        if guests.is_empty() {
            return None;
        }
        if thread.interrupt.load(SeqCst) == request {
            return Some(ERESTARTNOINTR);
        }
        if job.deputies.is_gone(thread) {
            return Some(GONE);
        }
        for guest in &guests {
            if let Some(reason) = obstacle(job, guest, since) {
                let errno = errno?;
                let (caller, pid) = (thread.deputy.pid, guest.pid);
                let text = format!(
                    "a call of process {caller} fails: process {pid} has to move home, since {why}, but {reason} \
                     (run it with --home)"
                );
                user_message::write(caller, &text);
                return Some(-i64::from(errno));
            }
        }
        if recalled.is_none_or(|at| at.elapsed() > RECALL_INTERVAL) {
            recalled = Some(Instant::now());
            for guest in guests {
                let (pid, why) = (guest.pid, why.clone());
                job.inbox.order(Order::Recall { pid, why });
            }
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Returns why a call that has waited `since` then does not wait for `guest` any longer.
fn obstacle(job: &Job, guest: &Deputy, since: Instant) -> Option<Reason> {
    let refusal = lock(&guest.refusal).clone();
    if let Some((_, reason)) = refusal.filter(|(at, _)| at.elapsed() < REFUSAL_TERM) {
        return Some(reason);
    }
    let leader = job.deputies.thread(guest.pid)?;
    match leader.is_stopped.load(SeqCst) {
        _ if !timeout::left(since, TIMEOUT).is_zero() => None,
        true => Some(Reason::Stopped),
        false => Some(Reason::DoesNotStop),
    }
}

/// Returns the process through whose `map_files` a path of `call` leads.
fn owner_of_map_files(thread: &DeputyThread, call: &WireCall<'_>) -> Option<i32> {
    let args = syscalls::row(call.nr)?.args;
    let index = args.iter().position(|arg| *arg == Arg::Path)?;
    let is_meant = |path: &&Path| path.file_name() == Some(OsStr::new("map_files"));
    let directory = call.path(index)?.ancestors().find(is_meant)?.parent()?;
    let (pid, tid) = (thread.deputy.pid, thread.tid);
    let base = match index.checked_sub(1).map(|before| call.args[before] as i32) {
        Some(fd @ 0..) if args[index - 1] == Arg::Fd => format!("/proc/{tid}/fd/{fd}"),
        _ => format!("/proc/{tid}/cwd"),
    };
    let own = pid.to_string();
    let names = directory
        .iter()
        .map(|name| if name == "self" { own.as_ref() } else { name });
    let resolved = fs::canonicalize(Path::new(&base).join(PathBuf::from_iter(names))).ok()?;
    resolved.strip_prefix("/proc").ok()?.to_str()?.parse().ok()
}
