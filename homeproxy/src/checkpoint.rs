//! Checkpoints: a process and its descendants are written to a file, wherever they run.
//!
//! Each kind of open file has a module that saves it and makes it again.

mod descriptors;
mod ending;
mod guests;
mod held_guests;
mod home_state;
mod needed_host;
mod on_signal;
mod origin;
mod owners;
mod periodic;
mod reopen;
mod restart;
mod sandbox;
mod saver;
mod saving;
mod segments;
mod set_aside;
pub(crate) mod spool;
mod take;
mod temporary;
mod write;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use image::checkpoint::processor;
use image::process_state::mapped_files::Digests;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use reasons::Reason;
use sys::pidfd;

use crate::accounting::cpu_time::Accounts;
use crate::job::Job;
use crate::process::write_errors::WriteErrors;
use crate::shared_files::SharedFiles;
use crate::tracer::{Core, Event, Feature, Gone};
use crate::user_message;
use origin::Origin;
pub(crate) use reopen::Restarted;
pub(crate) use saver::Saver;
use saving::Saving;

/// The checkpoints of one job, on the tracer's thread.
pub(crate) struct Checkpoints {
    sources: Sources,
    saver: Arc<Saver>,
    /// The checkpoint that the command resumes from, until it has executed its program.
    restart: Option<Restarted>,
    /// The checkpoint that is being taken.
    saving: Option<Saving>,
    /// Whether the job was restarted on the word of `--processor`, which its programs may not have kept.
    trusts_level: bool,
}

/// All that a checkpoint uses of its job.
struct Sources {
    /// What mosexec was started with.
    origin: Origin,
    accounts: Arc<Accounts>,
    digests: Arc<Digests>,
    shared: Arc<SharedFiles>,
    write_errors: Arc<WriteErrors>,
    /// The signal of `--checkpoint-on`.
    trigger: Option<i32>,
    /// Whether the job has `--survive`.
    survives: bool,
    /// Whether a restarted job has namespaces in which its ids continue.
    keeps_ids: bool,
    /// Features that the job needs of a processor.
    needs: Vec<String>,
    /// The process that has met an instruction which this processor lacks. Its job must not replace the last checkpoint.
    broken: Option<i32>,
}

impl Checkpoints {
    /// The command has not been executed yet.
    pub(crate) fn new(
        job: &Job,
        core: &mut Core,
        saver: &Arc<Saver>,
        restart: Option<Restarted>,
    ) -> Checkpoints {
        let restarted = restart.as_ref().map(|of| of.checkpoint.features.as_slice());
        let level = job.setup.processor.as_deref();
        let sources = Sources {
            broken: None,
            needs: processor::needs(&sys::processor::features(), level, restarted),
            origin: Origin::of(&job.setup, restart.as_ref().map(|of| &of.checkpoint)),
            accounts: Arc::clone(&job.accounts),
            digests: Arc::clone(&job.digests),
            shared: Arc::clone(&job.mapped.shared),
            write_errors: Arc::clone(&job.write_errors),
            trigger: job.setup.checkpoint.as_ref().and_then(|of| of.signal),
            survives: job.setup.survive,
            keeps_ids: job.setup.keeps_ids,
        };
        if let Some(signal) = sources.trigger {
            core.reserve_signal(signal);
        }
        Checkpoints {
            sources,
            saver: Arc::clone(saver),
            trusts_level: restarted.is_some_and(processor::is_level),
            restart,
            saving: None,
        }
    }

    /// Tells the user that process `pid` of a restarted job needs more of a processor than its checkpoint has said.
    fn note_unknown_instruction(&mut self, pid: i32) {
        if self.trusts_level && self.sources.broken.replace(pid).is_none() {
            let text = format!(
                "process {pid} gets SIGILL: it uses an instruction that this processor lacks, beyond the level of --processor. \
                 Its checkpoint is kept, and no further one is taken: restart it on a processor like the one where the job began"
            );
            user_message::write(pid, &text);
        }
    }
}

impl Feature for Checkpoints {
    fn hear(&mut self, _: &mut Core, event: &Event) {
        match event {
            Event::ReservedSignal { pid, signal } => self.saver.save_on_signal(*pid, *signal),
            Event::AskedToEnd { .. } => self.saver.ending.note_request(Instant::now()),
            Event::UnknownInstruction { pid } => self.note_unknown_instruction(*pid),
            Event::Resumed {
                deputy,
                reason,
                was_snapshot,
            } => {
                let was_wanted = deputy.replace_intake(None).is_some() && *was_snapshot;
                if let Some(saving) = self
                    .saving
                    .as_mut()
                    .filter(|_| was_wanted && *reason != Reason::Snapshot)
                {
                    saving.note_refusal(deputy.pid, reason.to_string());
                }
            }
            _ => {}
        }
    }

    fn forget(&mut self, gone: Gone) {
        if let (Gone::Process { pid, .. }, Some(saving)) = (gone, &mut self.saving) {
            saving.forget(pid);
        }
    }

    fn poll(&mut self, core: &mut Core) -> Option<Instant> {
        self.saving = self.saving.take()?.advance(core, &self.sources);
        self.saving
            .as_ref()
            .map(|_| Instant::now() + saving::INTERVAL)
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
