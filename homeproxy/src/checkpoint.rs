//! Checkpoints: a process and its descendants are written to a file, wherever they run.
//!
//! Each kind of open file has a module that saves it and makes it again.

pub(crate) mod descriptors;
pub(crate) mod guests;
mod home_state;
pub(crate) mod on_signal;
pub(crate) mod origin;
mod owners;
pub(crate) mod periodic;
pub(crate) mod reopen;
pub(crate) mod restart;
mod sandbox;
pub(crate) mod saved_guests;
pub(crate) mod saving;
mod segments;
pub(crate) mod spool;
pub(crate) mod take;
mod temporary;
mod write;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use anyhow::Context;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use sys::pidfd;
use sys::thread::lock;

use crate::hosts::Host;
use crate::job::Job;
use crate::process::inbox::{Destination, Movers, Order, Taken};

/// Processes that stay stopped after their checkpoint. They resume when this is dropped.
pub(crate) struct Held(mpsc::Sender<()>);

impl Held {
    pub(crate) fn kill(self) {
        // Fails if the job has ended.
        let _ = self.0.send(());
    }
}

/// Takes a checkpoint of process `pid` and writes it to `path`. Returns the processes if it is to `hold` them.
///
/// # Errors
/// In words. The processes resume, and the file at `path` is unchanged.
pub(crate) fn save(job: &Job, pid: i32, path: &Path, hold: bool) -> Result<Option<Held>, String> {
    // One at a time. The end of the job waits for it.
    let _turn = lock(&job.saving);
    let unwritten = |error: anyhow::Error| format!("write {}: {error:#}", path.display());
    let draft = write::Draft::beside(path).map_err(unwritten)?;
    let file = draft
        .file
        .try_clone()
        .context("keep it open")
        .map_err(unwritten)?;
    let (done, answer) = mpsc::channel();
    let (held, kill) = hold.then(mpsc::channel).unzip();
    job.inbox.order(Order::Save {
        pid,
        file,
        done,
        kill,
    });
    let Taken {
        outputs,
        mut guests,
    } = answer.recv().map_err(|_| "it has ended")?;
    if !hold {
        send_back(job, std::mem::take(&mut guests));
    }
    let written = outputs.and_then(|outputs| {
        outputs.iter().try_for_each(flush)?;
        draft.replace(path).map_err(unwritten)
    });
    let held = written.map(|()| held.map(Held));
    if held.is_err() {
        send_back(job, guests);
    }
    held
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

/// Migrates processes to their hosts, and waits for the outcome.
fn send_back(job: &Job, guests: Vec<(i32, Arc<Host>)>) {
    let (done, outcomes) = mpsc::channel();
    for (pid, host) in guests {
        job.inbox.order(Order::Move {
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

/// A path of a checkpoint.
fn as_path(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}

/// A path in messages.
fn shown(path: &[u8]) -> String {
    node::api::job::shown(&String::from_utf8_lossy(path))
}

/// The path by which `file` is opened again, even if it has no name.
fn link_to(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Whether poll(2) reports `event` for an open file now.
fn has_event(file: impl AsFd, event: i16) -> bool {
    let mut asked = [PollFd::new(
        file.as_fd(),
        PollFlags::from_bits_retain(event),
    )];
    // `revents` gives up on bits that nix does not know, as POLLRDHUP.
    let _ = poll(&mut asked, PollTimeout::ZERO);
    (asked[0].revents()).is_none_or(|reported| reported.bits() & event != 0)
}

/// Duplicates descriptor `number` of process `pid`.
fn duplicate(pid: i32, number: i32) -> io::Result<OwnedFd> {
    pidfd::getfd(pidfd::open(pid)?.as_fd(), number)
}

/// Whether `path` is a name of the file with this metadata.
pub(super) fn leads_to(path: &[u8], meta: &fs::Metadata) -> bool {
    fs::metadata(as_path(path))
        .is_ok_and(|there| (there.dev(), there.ino()) == (meta.dev(), meta.ino()))
}
