//! Checkpoints: taken of a process wherever it runs, and written to a file.
//!
//! A process that runs on a host migrates home for it, and back.

pub(crate) mod home_state;
pub(crate) mod periodic;
mod write;

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use image::checkpoint::file::Checkpoint;
use image::checkpoint::read::read;
use image::process_state::mapped_files::Digests;
use sys::thread::lock;

use crate::inbox::{Destination, Movers, NotTaken, Order};
use crate::job::Job;

/// Longest time to wait for a process that is in transit.
const BUSY_MAX: Duration = Duration::from_secs(20);
/// Interval at which that is tried again.
const BUSY_LOOK: Duration = Duration::from_millis(5);

/// Takes a checkpoint of process `pid` and writes it to `file`.
///
/// # Errors
/// In words. The process resumes, and `file` is unchanged.
pub(crate) fn save(job: &Job, pid: i32, file: &Path) -> Result<(), String> {
    // One at a time. The end of the job waits for it.
    let _turn = lock(&job.saving);
    write::may_replace(file)?;
    let since = Instant::now();
    let mut came_from = None;
    let taken = loop {
        let (done, answer) = mpsc::channel();
        job.inbox.order(Order::Save { pid, done });
        match answer.recv() {
            Ok(Ok(taken)) => break Ok(taken),
            Ok(Err(NotTaken::Refused(why))) => break Err(why),
            Err(_) => break Err("it has ended, or executed another program".to_owned()),
            Ok(Err(_)) if since.elapsed() > BUSY_MAX => break Err("it is on its way".to_owned()),
            Ok(Err(NotTaken::Busy)) => thread::sleep(BUSY_LOOK),
            Ok(Err(NotTaken::Away(host))) => match go(job, pid, Destination::Home) {
                Ok(()) => came_from = Some(host),
                Err(why) => break Err(format!("it has to come home for that: {why}")),
            },
        }
    };
    if let Some(host) = came_from
        && let Err(why) = go(job, pid, Destination::Host(host))
    {
        tracing::info!("process {pid} goes on at home after its checkpoint: {why}");
    }
    let mut taken = taken?;
    taken.omit_zeros();
    write::replace(file, &taken)
}

/// Migrates a process, and waits for the outcome.
fn go(job: &Job, pid: i32, to: Destination) -> Result<(), String> {
    let (done, outcome): (Sender<_>, _) = mpsc::channel();
    job.inbox.order(Order::Move {
        who: Movers::with(pid),
        to,
        done,
    });
    match outcome.recv() {
        Ok((_, result)) => result,
        Err(_) => Err("it has ended".to_owned()),
    }
}

/// A checkpoint that process `target` is to become.
pub(crate) struct Restarted {
    pub(crate) checkpoint: Checkpoint,
    /// Files that its image has mapped.
    pub(crate) mapped: Vec<Arc<File>>,
}

impl Restarted {
    /// Reads the checkpoint and checks that all it needs is there, before anything is started.
    pub(crate) fn prepare(
        path: &Path,
        target: i32,
        digests: &Digests,
    ) -> anyhow::Result<Restarted> {
        let checkpoint = read(path).map_err(anyhow::Error::msg)?;
        for file in &checkpoint.head.files {
            home_state::check_there(file, target)
                .with_context(|| format!("restart from {}", path.display()))?;
        }
        let mut mapped = Vec::new();
        for wanted in &checkpoint.image.files {
            let changed = || {
                format!(
                    "restart from {}: {}, which it has mapped, has changed",
                    path.display(),
                    wanted.path
                )
            };
            let is_there = std::fs::metadata(&wanted.path).is_ok_and(|meta| meta.is_file());
            ensure!(is_there, changed());
            let file =
                image::process_state::mapped_files::open(&wanted.path).with_context(changed)?;
            let (digest, bytes) = digests.of(&file).with_context(changed)?;
            ensure!((digest, bytes) == (wanted.digest, wanted.bytes), changed());
            mapped.push(Arc::new(file));
        }
        Ok(Restarted { checkpoint, mapped })
    }
}
