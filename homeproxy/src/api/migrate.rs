//! `migrate`: processes that a tool wants on another node.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use node::api::job::{HOME_NODE, Migrated, Sharers};
use reasons::{Outlook, Reason};

use crate::hosts::host::Host;
use crate::inbox::{Destination, Movers, Order, Seen};
use crate::job::Job;
use crate::launch;
use crate::placement::offers;
use crate::process_list;

/// Name of the node where a process is done soonest.
const BEST: &str = "best";
/// Longest wait for the moves of processes that share memory, and the time between two attempts.
const BUSY_MAX: Duration = Duration::from_secs(10);
const BUSY_LOOK: Duration = Duration::from_millis(20);

/// Migrates processes to the node that the tool calls `to`; `best` is another one for
/// each of them. Returns when all of them have migrated or stay. `why` is the tool's reason, for the user.
///
/// # Errors
/// In words, why there is no such node.
pub(crate) fn migrate(
    job: &Arc<Job>,
    who: Movers,
    to: &str,
    why: Option<&str>,
) -> Result<Migrated, String> {
    if !who.all || to != BEST {
        let to = destination(job, who.pid, to)?;
        return Ok(move_to(job, who, to, why));
    }
    let mut answer = Migrated::default();
    for process in process_list::seen(&job.inbox)? {
        let pid = process.pid;
        let to = match destination(job, pid, BEST) {
            Ok(to) => to,
            Err(why) => {
                answer.stayed.push((pid, why));
                continue;
            }
        };
        if !to.is_place_of(process.deputy.as_ref()) {
            let one = move_to(job, Movers::with(pid), to, why);
            answer.moved.extend(one.moved);
            answer.stayed.extend(one.stayed);
        }
    }
    Ok(answer)
}

/// Migrates processes to `to`, as [`migrate`] does.
fn move_to(job: &Arc<Job>, who: Movers, to: Destination, why: Option<&str>) -> Migrated {
    if let Destination::Host(host) = &to {
        send_ahead(job, who.pid, who.all, host);
    }
    let movers = (!who.all).then_some(who.pid);
    job.narrator
        .set_reason(movers, why.or(Some("requested by the user")));
    let mut answer = Migrated::default();
    for (pid, outcome) in order(job, who, &to) {
        match outcome {
            Ok(()) => answer.moved.push(pid),
            Err(why) => answer.stayed.push((pid, why.to_string())),
        }
    }
    job.narrator.set_reason(movers, None);
    answer
}

/// Has the tracer move processes, and returns the outcome for each. One that is to leave others behind
/// waits while it is moving because of them.
fn order(job: &Job, who: Movers, to: &Destination) -> Vec<(i32, Result<(), Reason>)> {
    let since = Instant::now();
    loop {
        let (done, outcomes) = mpsc::channel();
        job.inbox.order(Order::Move {
            who,
            to: to.clone(),
            done,
        });
        // Ends when the tracer has dropped every sender.
        let outcomes: Vec<_> = outcomes.into_iter().collect();
        let is_busy =
            matches!(&outcomes[..], [(_, Err(why))] if why.outlook() == Outlook::Momentary);
        if !is_busy || who.sharers == Sharers::Together || since.elapsed() > BUSY_MAX {
            return outcomes;
        }
        std::thread::sleep(BUSY_LOOK);
    }
}

/// Returns the node that a tool names for process `pid`. A host that is not there yet is started.
fn destination(job: &Arc<Job>, pid: i32, to: &str) -> Result<Destination, String> {
    let node = match to {
        "home" => HOME_NODE,
        BEST => offers::best(job, pid),
        name => job.hosts.nodes.find(name)?,
    };
    if node == HOME_NODE {
        return Ok(Destination::Home);
    }
    let reached = launch::reach(job, node);
    reached
        .map(Destination::Host)
        .map_err(|why| why.to_string())
}

/// Copies the files that process `pid`, or any of the job, has mapped to host `to`, and its template. Returns when
/// they are there, or when that host does nothing for it: do not call this on the tracer's thread.
fn send_ahead(job: &Job, pid: i32, all: bool, to: &Arc<Host>) {
    let Ok(seen) = process_list::seen(&job.inbox) else {
        return;
    };
    let stays = |process: &Seen| process.deputy.as_ref().is_some_and(|of| of.is_at(to));
    let movers = seen
        .iter()
        .filter(|of| (all || of.pid == pid) && !stays(of));
    launch::send_files(job, movers.clone().map(|process| process.pid), to);
    // The host has to keep the first template until it has got the last.
    let _kept = Vec::from_iter(movers.map(|process| {
        job.templates
            .send_ahead(&job.deputies, process.pid, to, false)
    }));
}
