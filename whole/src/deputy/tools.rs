//! Answers mosps, mostop and the node's daemon as the home proxy of a job does, while the container has processes.

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::PollFlags;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use node::api::job::{
    self, HOME_NODE, Kept, Listing, Migrated, PROCESSES_MAX, Reply, Request, TEXT_BYTES_MAX,
};
use node::api::json_line;
use sys::thread::lock;

use super::parts::Deputy;
use crate::shared::setup::Way;
use crate::shared::threads;
use crate::shared::wire::{Process, ToHost};

/// How soon the socket goes when the container is idle.
const LOOK_EVERY: Duration = Duration::from_millis(500);
const LIST_WITHIN: Duration = Duration::from_secs(2);
/// Why a process does not move, and the word for that.
const WHY: &str = "its job or task runs there as a whole (--whole, --tasks)";
const WHY_WORD: &str = "whole";

pub(super) fn serve(deputy: &Arc<Deputy>) {
    while !deputy.wait(|state| state.jobs.has_processes()).is_lost() {
        let Ok(listener) = job::listen(std::process::id().cast_signed()) else {
            return;
        };
        while lock(&deputy.state).jobs.has_processes() {
            let [events] = threads::poll(
                [Some((listener.as_fd(), PollFlags::POLLIN))],
                Some(LOOK_EVERY),
            );
            if !events.is_empty()
                && let Ok((tool, _)) = listener.accept()
            {
                // A tool that has gone needs no answer.
                let _ = talk(deputy, &tool);
            }
        }
    }
}

fn talk(deputy: &Deputy, tool: &UnixStream) -> anyhow::Result<()> {
    let user = getsockopt(tool, PeerCredentials)?.uid();
    if user != 0 && user != sys::process::ids().uid {
        return Ok(json_line::write(
            tool,
            &Err::<Reply, _>("it is another user's job"),
        )?);
    }
    tool.set_read_timeout(Some(job::TOOL_TIMEOUT))?;
    tool.set_write_timeout(Some(job::TOOL_TIMEOUT))?;
    let answer = match serde_json::from_str(&json_line::read(tool, job::REQUEST_BYTES_MAX)?)? {
        Request::List => Ok(Reply::Listed(list(deputy))),
        Request::Migrate { pid, .. } => Ok(Reply::Migrated(Migrated {
            moved: Vec::new(),
            stayed: vec![(pid, WHY.to_owned())],
        })),
        Request::Describe { .. } => Ok(Reply::Described(job::Description::default())),
        Request::Examine { .. } => Ok(Reply::Examined),
        Request::Revoke { nodes, .. } => {
            if deputy.setup.access.way == Way::Cluster && nodes.contains(&deputy.setup.host) {
                deputy.lose("it has been revoked".to_owned());
            }
            Ok(Reply::Revoked)
        }
        Request::Signal { pid, began, signal } => {
            let process = deputy.shadows.behind(pid).filter(|(_, own)| *own == began);
            let send = |(pid, began)| deputy.host.send(&ToHost::Signal { pid, began, signal });
            process
                .map(send)
                .map(|()| Reply::Noted)
                .ok_or("the process has ended")
        }
        Request::Dump { .. } => Ok(Reply::Dumped(dump(deputy))),
        Request::Checkpoint { .. } | Request::Task(..) => {
            Err("a job under --whole has no checkpoints")
        }
    };
    Ok(json_line::write(tool, &answer)?)
}

/// Says what the container and its processes are doing.
fn dump(deputy: &Deputy) -> Vec<String> {
    let (answers, host) = (lock(&deputy.state).container.listings, &deputy.setup.host);
    let processes = list(deputy).processes;
    let state = lock(&deputy.state);
    let facts = [
        (
            state.container.listings == answers,
            format!("{host} does not answer, so the processes below may have changed"),
        ),
        (
            state.container.progress.is_waiting,
            "calls are waiting for home's files".to_owned(),
        ),
        (
            state.container.progress.unsent_bytes > 0,
            format!(
                "{} bytes of changes have yet to come home",
                state.container.progress.unsent_bytes
            ),
        ),
    ];
    let first = format!(
        "container on {host}; jobs: {}; processes: {}",
        state.jobs.by_id.len(),
        processes.len()
    );
    let describe = |process: &job::Process| {
        let job::Process {
            pid,
            parent,
            cpu,
            command,
            ..
        } = process;
        format!(
            "{pid} (child of {parent}): state {}, {cpu:.2} s of CPU time: {command}",
            process.state.unwrap_or('?')
        )
    };
    let facts = facts
        .into_iter()
        .filter_map(|(holds, line)| holds.then_some(line));
    [first]
        .into_iter()
        .chain(facts)
        .chain(processes.iter().map(describe))
        .collect()
}

fn list(deputy: &Deputy) -> Listing {
    let answers = lock(&deputy.state).container.listings;
    deputy.host.send(&ToHost::List);
    let state = deputy.wait_within(LIST_WITHIN, |state| {
        state.container.listings > answers || state.link.silence.is_some()
    });
    let (processes, is_silent) = (
        state.container.processes.clone(),
        state.container.listings == answers,
    );
    drop(state);
    let silence = reasons::Reason::NodeSilent(deputy.setup.host.clone());
    let cut = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
    let describe = |(pid, process): (i32, &Process)| job::Process {
        pid,
        parent: (deputy.shadows.of(process.parent)).unwrap_or(std::process::id().cast_signed()),
        uid: sys::process::ids().uid,
        command: cut(&process.command),
        name: cut(&process.name),
        directory: process.directory.as_deref().map(cut),
        began: process.began,
        age: process.age.as_secs_f64(),
        stay: process.age.as_secs_f64(),
        node: HOME_NODE + 1,
        host: deputy.setup.host.clone(),
        is_silent,
        why: Some(if is_silent {
            silence.to_string()
        } else {
            WHY.to_owned()
        }),
        why_word: Some(if is_silent { silence.word() } else { WHY_WORD }.to_owned()),
        bound: true,
        cpu: process.cpu.as_secs_f64(),
        cpu_there: Some(process.cpu.as_secs_f64()),
        memory: Some(process.memory_bytes),
        nice: process.nice,
        state: (!is_silent).then_some(process.state),
        threads: process.threads,
        ..job::Process::default()
    };
    // An id that no shadow has would lead `kill` to another process.
    let with_shadows = processes
        .iter()
        .filter_map(|process| Some((deputy.shadows.of(process.pid)?, process)));
    Listing {
        home: deputy.setup.access.home.clone(),
        cluster: deputy.setup.access.cluster.clone(),
        daemon: deputy.setup.access.way.daemon().map(str::to_owned),
        stand_ins: Some(
            lock(&deputy.state)
                .jobs
                .by_id
                .values()
                .map(|job| job.stand_in)
                .collect(),
        ),
        confined: deputy.setup.confined.is_some(),
        kept: Kept::Locked,
        processes: with_shadows.take(PROCESSES_MAX).map(describe).collect(),
        ..Listing::default()
    }
}
