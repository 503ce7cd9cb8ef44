//! The list of a job's processes for tools. The tool's own thread gathers it: the tracer only adds
//! what it has in memory, and hosts get a limited time to answer.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use image::{ImageError, capture};
use nix::time::{ClockId, clock_gettime};
use node::api::job::HOME_NODE;
use node::api::job::{
    Description, Kept, Listing, Move, PROCESSES_MAX, Process, Stay, TEXT_BYTES_MAX,
};
use reasons::Reason;

use crate::hosts::Host;
use crate::inbox::{Inbox, Order, Request, Seen};
use crate::job::Job;
use crate::procfs::status;
use crate::usage::{TICKS_PER_SECOND, Usage};

/// Longest time that the tracer may take: it may just be capturing a process.
const TRACER_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time that hosts may take to report what their bodies use.
const HOSTS_TIMEOUT: Duration = Duration::from_millis(500);

/// Most characters of the word of a reason, which a host may have chosen.
const WORD_MAX: usize = 32;

/// Lists all processes of the job.
///
/// # Errors
/// In words: the tracer does not answer in time.
pub(crate) fn of(job: &Job) -> Result<Listing, String> {
    let began = cpu_of_thread();
    let mut seen = seen(&job.inbox)?;
    let left_out = seen.len().saturating_sub(PROCESSES_MAX) as u64;
    seen.truncate(PROCESSES_MAX);
    let away = usage_away(&seen);
    let uptime = uptime();
    let transfer = |host: &Arc<Host>| Some((host.name.clone(), host.lanes.sample_throughput()?));
    // Some may have ended since.
    let processes = seen
        .iter()
        .filter_map(|process| describe(job, process, &away, uptime))
        .collect();
    let cluster = job.setup.cluster.as_ref();
    Ok(Listing {
        stand_ins: None,
        home: job.hosts.nodes.name(HOME_NODE),
        cluster: cluster.map(|own| own.key.clone()),
        daemon: cluster.and_then(|own| own.daemon.clone()),
        confined: job.confined.is_some(),
        places: job.setup.best,
        kept: job.setup.kept,
        nodes: job.setup.allowed.clone(),
        processes,
        left_out,
        calls: job.calls.load(Ordering::Relaxed),
        transfers: job
            .hosts
            .others_ready()
            .iter()
            // The kernel sees only the way to the tunnel.
            .filter(|host| host.tunnel.get().is_none() || !host.lanes.use_loopback())
            .filter_map(transfer)
            .collect(),
        cost: cpu_of_thread().saturating_sub(began).as_secs_f64(),
    })
}

/// Has it checked whether process `pid` could return home, and waits for that.
pub(crate) fn examine(job: &Job, pid: i32) {
    let (done, dropped) = mpsc::channel();
    job.inbox.order(Order::Examine { pid, done });
    // Nothing is ever sent.
    let _ = dropped.recv_timeout(TRACER_TIMEOUT);
}

/// Describes what process `pid` has done so far.
///
/// # Errors
/// In words: it is none of the job's, or as those of [`of`].
pub(crate) fn describe_one(job: &Job, pid: i32) -> Result<Description, String> {
    let seen = seen(&job.inbox)?;
    let process = seen.iter().find(|process| process.pid == pid);
    let process = process.ok_or_else(|| format!("process {pid} has ended"))?;
    let calls = process.deputy.as_ref();
    let stays = job.ledger.earlier_stays(pid).into_iter();
    let (done, decision) = mpsc::channel();
    job.inbox.request(Request::Explain { pid, done });
    Ok(Description {
        decision: decision.recv_timeout(TRACER_TIMEOUT).ok(),
        calls: calls.map_or_else(Vec::new, |deputy| deputy.call_counts().by_name()),
        stays: stays
            .map(|(node, time)| Stay {
                host: job.hosts.nodes.name(node),
                seconds: time.as_secs_f64(),
            })
            .collect(),
    })
}

/// Lists all processes of the job, as the tracer knows them.
///
/// # Errors
/// As those of [`of`].
pub(crate) fn seen(inbox: &Inbox) -> Result<Vec<Seen>, String> {
    let (done, answer) = mpsc::channel();
    inbox.request(Request::List { done });
    let seen = answer.recv_timeout(TRACER_TIMEOUT);
    seen.map_err(|_| "the job is over, or its home proxy is busy: try again".to_owned())
}

/// Returns what the bodies of these processes use, by pid, as far as their hosts answer.
fn usage_away(seen: &[Seen]) -> HashMap<i32, Usage> {
    let mut by_host: BTreeMap<u64, (Arc<Host>, Vec<i32>)> = BTreeMap::new();
    for process in seen {
        if let Some(deputy) = &process.deputy {
            let host = Arc::clone(&deputy.host);
            let (_, pids) = by_host
                .entry(host.number)
                .or_insert_with(|| (host, Vec::new()));
            pids.push(process.pid);
        }
    }
    for (host, pids) in by_host.values() {
        host.bodies.ask(&host.inspector, pids.clone());
    }
    let until = Instant::now() + HOSTS_TIMEOUT;
    let known = by_host.values().map(|(host, _)| host.bodies.wait(until));
    known.flatten().collect()
}

fn describe(job: &Job, seen: &Seen, away: &HashMap<i32, Usage>, uptime: f64) -> Option<Process> {
    let pid = seen.pid;
    let stat = sys::proc_text::read(format!("/proc/{pid}/stat")).ok()?;
    let home = Usage::of(&stat)?;
    let uid = fs::metadata(format!("/proc/{pid}")).ok()?.uid();
    let stay = job.ledger.stay(pid);
    let deputy = seen.deputy.as_ref();
    let node = deputy.map_or(HOME_NODE, |d| d.host.node);
    let there = match &seen.deputy {
        Some(_) => away.get(&pid).copied(),
        None => Some(home),
    };
    let refused = stay.as_ref().and_then(|stay| stay.refused.as_ref());
    let why = why(job, seen, refused);
    let is_silent = matches!(why, Some(Reason::NodeSilent(_)));
    let guest = deputy.filter(|of| job.takes_snapshots_on(&of.host));
    let exposed = guest.and_then(|deputy| deputy.recovery().exposure());
    let calls = deputy.map_or(0, |deputy| deputy.calls.load(Ordering::Relaxed));
    let left = job.accounts.elsewhere(pid).total_ns() as f64 / 1e9;
    let abroad = there.filter(|_| seen.deputy.is_some());
    let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let directory = fs::read_link(format!("/proc/{pid}/cwd")).ok();
    let last_move = stay.as_ref().and_then(|stay| stay.last_move);
    Some(Process {
        pid,
        parent: home.parent,
        uid,
        command: node::api::job::command_line(&words, status::name(&stat).unwrap_or_default()),
        title: node::compilers::title(&words),
        directory: directory.map(|path| cut(&path.to_string_lossy())),
        last_move: last_move.map(|(from, to, at)| Move {
            from: job.hosts.nodes.name(from),
            to: job.hosts.nodes.name(to),
            age: at.elapsed().as_secs_f64(),
        }),
        began: home.began,
        age: (uptime - home.began as f64 / TICKS_PER_SECOND).max(0.0),
        node,
        host: job.hosts.nodes.name(node),
        moves: stay.as_ref().map_or(0, |stay| stay.moves),
        stay: stay.map_or(0.0, |stay| stay.since.elapsed().as_secs_f64()),
        moving: seen.is_moving,
        bound: seen.bound.is_some(),
        rests: seen.rests,
        tied: seen.is_tied,
        cores: seen.cores,
        better: seen.better.map(|node| job.hosts.nodes.name(node)),
        sharing: seen.sharing.clone(),
        exposed: exposed.map(|why| cut(&why)),
        why_word: why
            .as_ref()
            .map(|why| why.word().chars().take(WORD_MAX).collect()),
        why: why.map(|why| cut(&why.to_string())),
        cpu: home.cpu + abroad.map_or(0.0, |usage| usage.cpu) + left,
        cpu_there: there.map(|usage| usage.cpu),
        memory: there.map(|usage| usage.memory),
        calls,
        traffic: deputy.map(|deputy| deputy.traffic().totals().traffic),
        nice: home.nice,
        is_silent,
        state: (!is_silent).then(|| home.state(abroad, seen.is_stopped)),
        threads: there.map_or(0, |usage| usage.threads),
        name: cut(status::name(&stat).unwrap_or_default()),
    })
}

/// Returns why the process cannot migrate, or not everywhere, or could not at the last attempt.
fn why(job: &Job, seen: &Seen, refused: Option<&Reason>) -> Option<Reason> {
    if let Some(host) = seen.deputy.as_ref().map(|deputy| &deputy.host)
        && (host.bodies.are_overdue() || matches!(host.check(), Err(Reason::NodeSilent(_))))
    {
        return Some(Reason::NodeSilent(host.name.clone()));
    }
    if let Some(bound) = &seen.bound {
        return Some(bound.clone());
    }
    if seen.is_stopped {
        return Some(Reason::Stopped);
    }
    if seen.deputy.is_some() {
        let locked = job.setup.kept == Kept::Locked;
        return seen
            .refused
            .clone()
            .or(locked.then_some(Reason::Locked))
            .or_else(|| seen.deputy.as_ref()?.clock.check().err())
            .or_else(|| refused.cloned());
    }
    if let Some(refusal) = job.hosts.refusal() {
        return Some(refusal.clone());
    }
    match job.setup.kept {
        Kept::Free => {}
        Kept::Home => return Some(Reason::HomeOnly),
        Kept::Locked if job.setup.tasks.is_some() => return Some(Reason::BesideTasks),
        Kept::Locked => return Some(Reason::Locked),
    }
    if sys::process::has_lost_leader(seen.pid) {
        return Some(Reason::LostLeader);
    }
    match capture::may_leave(seen.pid, job.accounts.counts(seen.pid)) {
        Err(ImageError::Stays { reason, .. }) => Some(reason),
        _ => seen.refused.clone().or_else(|| refused.cloned()),
    }
}

/// Cuts `text` to what a listing may have.
fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// Returns the CPU time of this thread.
fn cpu_of_thread() -> Duration {
    let used = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID);
    used.map_or(Duration::ZERO, Duration::from)
}

/// Returns the seconds since the kernel started, or 0.
fn uptime() -> f64 {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(0.0, |it| Duration::from(it).as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_cut_between_characters() {
        let long = format!("a{}", "ä".repeat(TEXT_BYTES_MAX));
        assert_eq!(cut(&long).len(), TEXT_BYTES_MAX - 1);
        assert_eq!(cut("short"), "short");
        let own = node::api::job::command_line(&fs::read("/proc/self/cmdline").unwrap(), "");
        assert!(!own.is_empty() && own.len() <= TEXT_BYTES_MAX, "{own:?}");
        assert!(uptime() > 0.0);
    }
}
