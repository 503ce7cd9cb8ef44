//! The user's detached jobs, as `mosps` lists them.

use std::time::SystemTime;

use nix::sys::signal::Signal;
use node::api::job::shown;
use serde::Serialize;

use crate::processes::time;
use crate::table::aligned;

/// A job, as far as home knows it.
#[derive(Serialize)]
pub(crate) struct Job {
    name: String,
    host: String,
    /// `running`, `away` if it has no deputy, `exit N`, or the name of the signal that has ended it.
    state: String,
    age_s: u64,
    command: String,
}

pub(crate) fn find() -> Vec<Job> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let describe = |(job, status): (whole::DetachedJob, Option<i32>)| Job {
        state: match status {
            Some(status) => match Signal::try_from(status & 0x7f) {
                Ok(signal) => signal.to_string(),
                Err(_) => format!("exit {}", status >> 8),
            },
            None if job.is_connected() => "running".to_owned(),
            None => "away".to_owned(),
        },
        age_s: now.as_secs().saturating_sub(job.began_s),
        name: job.name,
        host: job.host,
        command: job.command,
    };
    whole::detached_jobs().into_iter().map(describe).collect()
}

pub(crate) fn table(jobs: &[Job]) -> String {
    let titles = [
        ("NAME", false),
        ("HOST", false),
        ("STATE", false),
        ("AGE", true),
        ("COMMAND", false),
    ];
    let cells = |job: &Job| {
        let texts = [
            &job.name,
            &job.host,
            &job.state,
            &time(job.age_s as f64),
            &job.command,
        ];
        Vec::from(texts.map(|text| shown(text)))
    };
    aligned(&titles, jobs.iter().map(cells))
}
