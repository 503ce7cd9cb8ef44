//! How other threads have a checkpoint taken: a tool's, and those of `--checkpoint-every` and `--checkpoint-on`.

use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};

use anyhow::Context;
use node::api::job_setup::{Checkpoints, Setup};
use sys::thread::{Ranked, lock};

use super::ending::Ending;
use super::write;
use crate::hosts::Host;
use crate::inbox::{Destination, Inbox, Movers, Order, Request, Taken};
use crate::lock_order::SAVING;

/// Orders checkpoints from the tracer, one at a time, and completes their files.
pub(crate) struct Saver {
    inbox: Arc<Inbox>,
    pub(super) command: i32,
    /// When the command is saved without a tool's request.
    pub(super) wanted: Option<Checkpoints>,
    /// Locked while a checkpoint is taken and written.
    turn: Ranked<()>,
    /// While the checkpoint of `--checkpoint-on` is taken: the processes that have not been given their signal.
    pub(super) signalled: Mutex<Option<Vec<i32>>>,
    pub(super) ending: Ending,
}

/// Processes that stay stopped after their checkpoint. They resume when this is dropped.
pub(crate) struct HeldProcesses {
    kill: mpsc::Sender<()>,
    checkpoint: File,
}

impl HeldProcesses {
    pub(crate) fn kill(self) {
        super::set_aside::mark_unused(&self.checkpoint);
        // Fails if the job has ended.
        let _ = self.kill.send(());
    }
}

impl Saver {
    pub(crate) fn new(setup: &Setup, inbox: &Arc<Inbox>) -> Arc<Saver> {
        Arc::new(Saver {
            inbox: Arc::clone(inbox),
            command: setup.target,
            wanted: setup.checkpoint.clone(),
            turn: Ranked::new(&SAVING, ()),
            signalled: Mutex::default(),
            ending: Ending::default(),
        })
    }

    /// Returns when a checkpoint that is being written is whole, or gone.
    pub(crate) fn await_turn(&self) {
        drop(lock(&self.turn));
    }

    /// Takes a checkpoint of process `pid` and writes it to `path`. Returns the processes if it is to `hold` them.
    ///
    /// # Errors
    /// In words. The processes resume, and the file at `path` is unchanged.
    pub(crate) fn save(
        &self,
        pid: i32,
        path: &Path,
        hold: bool,
    ) -> Result<Option<HeldProcesses>, String> {
        self.save_if(pid, path, hold, || true)
    }

    /// As [`Saver::save`], but discards the checkpoint unless it `is_wanted` when it has been taken.
    pub(super) fn save_if(
        &self,
        pid: i32,
        path: &Path,
        hold: bool,
        is_wanted: impl FnOnce() -> bool,
    ) -> Result<Option<HeldProcesses>, String> {
        let _turn = lock(&self.turn);
        let unwritten = |error: anyhow::Error| format!("write {}: {error:#}", path.display());
        let draft = write::Draft::beside(path).map_err(unwritten)?;
        let share = || {
            draft
                .file
                .try_clone()
                .context("keep it open")
                .map_err(unwritten)
        };
        let (file, checkpoint) = (share()?, share()?);
        let (done, answer) = mpsc::channel();
        let (held, kill) = hold.then(mpsc::channel).unzip();
        self.inbox.request(Request::Save {
            pid,
            file,
            done,
            kill,
        });
        let Taken {
            outputs,
            mut guests,
        } = answer.recv().map_err(|_| "it has ended")?;
        let outputs = outputs.and_then(|outputs| match is_wanted() {
            true => Ok(outputs),
            false => Err("it is no longer wanted".to_owned()),
        });
        if !hold {
            self.send_back(std::mem::take(&mut guests));
        }
        let written = outputs.and_then(|outputs| {
            outputs.iter().try_for_each(flush)?;
            draft.replace(path).map_err(unwritten)
        });
        let held = written.map(|()| held.map(|kill| HeldProcesses { kill, checkpoint }));
        if held.is_err() {
            self.send_back(guests);
        }
        held
    }

    /// Migrates processes to their hosts, and waits for the outcome.
    fn send_back(&self, guests: Vec<(i32, Arc<Host>)>) {
        let (done, outcomes) = mpsc::channel();
        for (pid, host) in guests {
            self.inbox.order(Order::Move {
                who: Movers::with(pid),
                to: Destination::Host(host),
                done: done.clone(),
            });
        }
        drop(done);
        for (pid, outcome) in outcomes {
            if let Err(why) = outcome {
                tracing::info!("process {pid} is not sent back after its checkpoint: {why}");
            }
        }
    }
}

/// Flushes a file that the job writes: after a power cut it must not be shorter than the checkpoint says.
fn flush(output: &File) -> Result<(), String> {
    match output.sync_data() {
        // EINVAL: its file system keeps nothing.
        Err(error) if error.raw_os_error() != Some(libc::EINVAL) => {
            Err(format!("flush a file that it writes: {error}"))
        }
        _ => Ok(()),
    }
}
