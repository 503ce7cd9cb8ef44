//! Grants what jobs have chosen, and records what has come of it. A job can say anything, so each figure is bounded.

use anyhow::{Context, ensure};
use cluster::grants::{self, Answer, Job};
use cluster::tuning::{BUDGET_SECONDS, BUDGET_SHARE};
use node::api::job::{self, PROCESSES_MAX};
use node::api::scheduling::{Claim, Moved, Report};
use sys::thread::lock;

use super::offers;
use super::processes::owner;
use crate::Daemon;

/// Most cores or seconds that a job may state.
const FIGURE_MAX: f64 = 1e6;
/// Most seconds that one move is charged: it blocks the budget for ten minutes.
const CHARGE_MAX: f64 = BUDGET_SECONDS + 600.0 * BUDGET_SHARE;
/// Most characters of an event.
const EVENT_LETTERS_MAX: usize = 1024;

/// Returns a figure of a job within sane bounds.
pub(crate) fn sane(figure: f64) -> f64 {
    match figure.is_finite() {
        true => figure.clamp(0.0, FIGURE_MAX),
        false => 0.0,
    }
}

/// Answers the `claims` of a job, which rest on the offers of this `version`.
///
/// # Errors
/// They are too many, or name a node that is no member.
pub(crate) fn grant(
    daemon: &Daemon,
    job @ (user, _): Job,
    version: u64,
    claims: &[Claim],
) -> anyhow::Result<Answer> {
    ensure!(
        claims.len() <= PROCESSES_MAX,
        "a job moves at most {PROCESSES_MAX} processes at once"
    );
    let id_of =
        |name: &String| (daemon.id_of(name)).with_context(|| format!("there is no node {name}"));
    let numbered = |claim: &Claim| {
        anyhow::Ok(grants::Claim {
            from: claim.from.as_ref().map(id_of).transpose()?,
            to: id_of(&claim.to)?,
            cores: sane(claim.cores),
            memory: claim.memory,
            charge: sane(claim.charge).min(CHARGE_MAX / claims.len() as f64),
        })
    };
    let numbered: Vec<_> = claims.iter().map(numbered).collect::<Result<_, _>>()?;
    let answer = lock(&daemon.ledger).grant(job, &numbered, version, daemon.began.elapsed());
    if answer == Answer::Granted {
        let mut other_moves = lock(&daemon.other_moves);
        for (claim, numbered) in claims
            .iter()
            .zip(numbered)
            .filter(|(it, _)| it.from.is_some() && may_speak_for(user, it.pid))
        {
            other_moves.set_ordered(claim.pid, Some(numbered.to));
        }
    }
    Ok(answer)
}

/// Otherwise a user could hide the events of another's moves.
fn may_speak_for(user: u32, pid: i32) -> bool {
    user == 0 || owner(pid) == Some(user)
}

/// Takes in the report of a job.
pub(crate) fn hear(daemon: &Daemon, job @ (user, _): Job, report: &Report) {
    let now = daemon.began.elapsed();
    for moved in report.moved.iter().take(PROCESSES_MAX) {
        lock(&daemon.ledger).settle(job, sane(moved.overdrawn).min(CHARGE_MAX), now);
        record(daemon, user, moved);
    }
    let speed = offers::own(daemon).map_or(1.0, |own| own.load.speed.into());
    lock(&daemon.learned).keep(&report.lessons, speed);
    if report.has_ended {
        lock(&daemon.ledger).release(job, now);
    }
}

/// Records a move of a process of `user` as an event, and for the metrics.
pub(super) fn record(daemon: &Daemon, user: u32, moved: &Moved) {
    let Moved {
        pid,
        name,
        from,
        to,
        reason,
        ..
    } = moved;
    if moved.result != Some(Ok(())) && may_speak_for(user, *pid) {
        lock(&daemon.other_moves).set_ordered(*pid, None);
    }
    let Some(result) = &moved.result else { return };
    daemon.counters.moved(moved.why, result.is_ok());
    let text = match result {
        Ok(()) => format!("{name}[{pid}] moved {from} → {to}: {reason}"),
        Err(error) => {
            format!("{name}[{pid}] could not move {from} → {to}: {error}; tried because {reason}")
        }
    };
    let text = String::from_iter(text.chars().take(EVENT_LETTERS_MAX));
    daemon.event_of(Some(user), &job::shown(&text));
}
