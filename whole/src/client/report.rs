//! What mosexec tells the user of a whole job: its start, long waits, and where its time has gone.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use node::host_timeout;
use node::progress::{self, Pace, size};

use super::Options;
use crate::shared::job::Work;
use crate::shared::requests::{Outcome, Started, Transfer};
use crate::shared::untold::{self, say};
use crate::shared::wire::Progress;
use crate::shared::workers::WIDENED;

/// A wait is worth a remark if it has taken more than this part of the job's time.
const REMARKED_PART: u32 = 5;
/// The share of its cores from which a host has none to spare.
const FULL_SHARE: f64 = 0.8;
/// The shortest time without a wait that ends one.
const PAUSE_MIN: Duration = Duration::from_secs(3);

pub(super) fn standard_error() -> std::io::Result<File> {
    std::io::stderr()
        .as_fd()
        .try_clone_to_owned()
        .map(File::from)
}

fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

pub(super) fn open_statistics(path: &Path) -> anyhow::Result<File> {
    let file = if path == "-" {
        standard_error()
    } else {
        File::create(path)
    };
    file.with_context(|| format!("the statistics cannot be written to {}", path.display()))
}

pub(super) fn start(options: &Options, started: &Started) {
    let Started { host, cores, .. } = started;
    let earlier = untold::take().into_iter().chain(started.problems.clone());
    say(&Vec::from_iter(
        earlier.map(|line| format!("of an earlier job: {line}")),
    ));
    if !started.saved.is_empty() && !options.work.is_about_saved() && !options.is_quiet {
        say(&Vec::from_iter(
            started.saved.iter().map(ToString::to_string),
        ));
        say(std::slice::from_ref(&started.how_to_fetch));
    }
    for path in started.made.iter().filter(|_| !options.is_quiet) {
        say(&[format!(
            "{host} had no directory {path}: it has been made, and is empty"
        )]);
    }
    if options.verbose > 0 {
        let container = if started.earlier_jobs == 0 {
            "a new container"
        } else {
            "the container of earlier jobs"
        };
        say(&[format!(
            "the whole job runs on {host}, with {cores} {}, in {container}",
            if *cores == 1 { "core" } else { "cores" }
        )]);
    }
    let is_first = started.earlier_jobs == 0 && options.work != Work::Keeper;
    if started.exceeds_home && is_first && !options.is_quiet {
        say(&[format!(
            "the processor of {host} has features that this one lacks: what is compiled there for `native` may not run here"
        )]);
    }
}

/// Says that a job waits for its `host`, at most for the time `wait`.
pub(super) fn silence(host: &str, wait: Duration) -> String {
    let limit = match wait.as_secs() {
        host_timeout::FOREVER => "until it is back (".to_owned(),
        _ => format!(
            "up to {} (--host-timeout sets that; ",
            host_timeout::shown(wait)
        ),
    };
    format!(
        "{host} is silent: the job runs on there, and mosexec waits {limit}Ctrl-C ends the job)"
    )
}

/// Shows long waits.
pub(super) struct Waits {
    host: String,
    pace: Pace,
    /// When the wait has begun, and the bytes that had crossed the link by then.
    began: Option<(Instant, u64)>,
    /// When it has last been seen. A job that computes for a moment between two files still waits.
    seen: Instant,
}

impl Waits {
    pub(super) fn new(options: &Options, host: &str) -> Waits {
        Waits {
            host: host.to_owned(),
            pace: Pace::new(options.audience),
            began: None,
            seen: Instant::now(),
        }
    }

    pub(super) fn show(&mut self, progress: Progress, transfer: &Transfer) {
        if progress == Progress::default() {
            return;
        }
        let (host, crossed) = (&self.host, transfer.sent_bytes + transfer.received_bytes);
        let has_paused = std::mem::replace(&mut self.seen, Instant::now()).elapsed() > PAUSE_MIN;
        self.began.take_if(|_| has_paused);
        let (since, before) = *self.began.get_or_insert((self.seen, crossed));
        if !self.pace.advance(since.elapsed()) {
            return;
        }
        let rate = size(((crossed - before) as f64 / since.elapsed().as_secs_f64()) as u64);
        let (sent, unsent) = (size(transfer.sent_bytes), size(progress.unsent_bytes));
        let line = match &transfer.file {
            _ if progress.unsent_bytes > 0 => {
                format!("waiting for the job's files from {host}: {unsent} are left, at {rate}/s")
            }
            Some((path, left)) => format!(
                "the job waits for its files: {sent} have gone to {host}, at {rate}/s; now {}, with up to {} left",
                node::api::job::shown(path),
                size(*left)
            ),
            None => format!(
                "the job waits for its files: {sent} have gone to {host}, at {rate}/s; now names of files"
            ),
        };
        standard_error()
            .iter()
            .for_each(|errors| progress::show(errors, &line));
    }
}

/// Writes what the user has asked for. The job has taken `elapsed`, of which `starting` has passed before it was sent.
pub(super) fn end(
    options: &Options,
    started: &Started,
    outcome: &Outcome,
    (starting, elapsed): (Duration, Duration),
    stats: Option<File>,
) {
    if options.report || options.verbose > 1 {
        let _ = std::io::stderr()
            .write_all(report(options, started, outcome, (starting, elapsed)).as_bytes());
    }
    let micros = |time: Duration| time.as_micros() as u64;
    let statistics = serde_json::json!({
        "version": 1,
        "command": Vec::from_iter(options.command.iter().map(|word| word.to_string_lossy())),
        "elapsed_us": micros(elapsed),
        "processes": [],
        "whole": {
            "host": started.host,
            "cores": started.cores,
            "earlier_jobs": started.earlier_jobs,
            "starting_us": micros(starting),
            "waited_us": micros(outcome.waited),
            "waited_calls": outcome.misses,
            "draining_us": micros(outcome.draining),
            "cpu_away_us": micros(outcome.exit.cpu()),
            "cpu_others_us": micros(outcome.busy.saturating_sub(outcome.exit.cpu())),
            "cpu_home_us": micros(outcome.deputy_cpu),
            "locked_away_us": micros(outcome.locked),
            "locked_home_us": micros(outcome.deputy_locked),
            "sent_bytes": outcome.sent_bytes,
            "received_bytes": outcome.received_bytes,
        },
    });
    if let Some(Err(error)) =
        stats.map(|mut file| file.write_all(format!("{statistics:#}\n").as_bytes()))
    {
        say(&[format!("cannot write the statistics: {error}")]);
    }
}

fn report(
    options: &Options,
    started: &Started,
    outcome: &Outcome,
    (starting, elapsed): (Duration, Duration),
) -> String {
    let Started { host, cores, .. } = started;
    let busy = outcome.exit.cpu().as_secs_f64() / elapsed.as_secs_f64();
    let of_others = outcome.busy.saturating_sub(outcome.exit.cpu());
    let others = of_others.as_secs_f64() / elapsed.as_secs_f64();
    let rows = [
        (
            "starting",
            starting,
            if started.earlier_jobs == 0 {
                "a new container"
            } else {
                "the container was there"
            }
            .to_owned(),
        ),
        (
            "waiting for files",
            outcome.waited,
            format!(
                "{} calls; {} have gone to {host}",
                outcome.misses,
                size(outcome.sent_bytes)
            ),
        ),
        (
            "changes after the end",
            outcome.draining,
            format!("in all {} have come home", size(outcome.received_bytes)),
        ),
        (
            "CPU time there",
            outcome.exit.cpu(),
            format!("{busy:.1} of {cores} cores"),
        ),
        (
            "other work there",
            of_others,
            format!("{others:.1} of {cores} cores"),
        ),
        (
            "CPU time here",
            outcome.deputy_cpu,
            "without ssh".to_owned(),
        ),
        (
            "busiest lock there",
            outcome.locked,
            format!("here {}", seconds(outcome.deputy_locked)),
        ),
    ];
    let is_long = |time: Duration| time > elapsed / REMARKED_PART && time > Duration::from_secs(1);
    let is_crowded =
        is_long(of_others) && others > busy / 2.0 && others + busy > FULL_SHARE * f64::from(*cores);
    let is_narrow = !is_crowded && *cores > 1 && busy < 1.2 && is_long(outcome.exit.cpu());
    let program = options
        .command
        .first()
        .and_then(|word| std::path::Path::new(word).file_name());
    let could_widen = options.jobs.is_none()
        && program.is_some_and(|name| WIDENED.iter().any(|tool| name == *tool));
    let hints = [
        (
            is_long(starting) && options.via.is_none(),
            "Jobs within the time of --linger need no new container.",
        ),
        (
            is_long(outcome.waited) && !outcome.has_full_cache,
            "The host keeps these files in its cache, so the next run waits less.",
        ),
        (
            is_long(outcome.draining),
            "The link bounds what the job leaves: less debug information, or a cable, would help.",
        ),
        (
            is_crowded,
            "The host is busy with other work: `mosctl status` shows the load of each host.",
        ),
        (
            is_narrow && could_widen,
            "The job uses one core: -j gives make and ctest all of the host's.",
        ),
        (
            is_narrow && !could_widen,
            "The job uses one core: more workers or threads, by its own options, would use the others.",
        ),
    ];
    let rows = rows
        .iter()
        .map(|(what, time, more)| format!("  {what:<22}{:>10}  {more}\n", seconds(*time)));
    let hints = hints
        .iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, hint)| format!("{hint}\n"));
    format!(
        "mosexec: the whole job has run on {host}, in {}\n{}",
        seconds(elapsed),
        String::from_iter(rows.chain(hints))
    )
}
