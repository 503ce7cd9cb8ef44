//! Processes that a feature has made of the command, from a checkpoint.

use std::sync::Arc;

use image::checkpoint::schema::Checkpoint;
use image::process_state::resend_signals::resend;
use node::api::job::HOME_NODE;
use reasons::Reason;
use sys::process::threads;
use sys::ptrace::{self, options};

use super::{HOME_OPTIONS, Tracer};
use crate::accounting::fact::Fact;
use crate::hosts::Host;

impl Tracer {
    /// See [`Core::replace_program`](super::Core::replace_program).
    pub(super) fn replace_program(
        &mut self,
        pid: i32,
        host: Option<&Arc<Host>>,
        make: impl FnOnce(&mut Vec<i32>) -> Option<(Checkpoint, Vec<Vec<i32>>)>,
    ) {
        self.has_started = true;
        self.adopt(pid, pid, None);
        // Without a stop at its end: nobody would resume a process that is killed half made. ESRCH: so does `make` fail.
        let _ = ptrace::set_options(pid, HOME_OPTIONS & !options::EXIT | options::EXITKILL);
        let mut born = Vec::new();
        match make(&mut born) {
            Some((checkpoint, signals)) => self.resume_restarted(&checkpoint, &signals, host),
            None => {
                born.into_iter().chain([pid]).for_each(end);
                self.ended(pid, libc::SIGKILL);
            }
        }
    }

    fn resume_restarted(
        &mut self,
        checkpoint: &Checkpoint,
        signals: &[Vec<i32>],
        host: Option<&Arc<Host>>,
    ) {
        for (process, signals) in checkpoint.processes.iter().zip(signals) {
            let pid = process.image.pid;
            for thread in &process.image.threads {
                self.adopt(thread.tid, pid, None);
            }
            if pid != self.command {
                self.note_birth(pid, process.kin.parent.unwrap_or(self.command), HOME_NODE);
            }
            self.job
                .accounts
                .restarted(&process.image, process.children_spent);
            let is_inherited = nix::sys::prctl::get_no_new_privs() == Ok(true);
            self.job
                .accounts
                .count(pid, process.no_new_privileges || is_inherited);
            self.job.ledger.record(
                pid,
                Fact::Stays {
                    reason: &Reason::Restarted,
                },
            );
            self.check(pid, "give it its signals", resend(pid, signals));
        }
        let images = || checkpoint.processes.iter().map(|process| &process.image);
        if let Some(host) = host {
            images().for_each(|image| self.send_stranded(image, host));
        }
        for thread in images().flat_map(|image| &image.threads) {
            self.attempt(thread.tid, "resume it", |tracer| {
                ptrace::set_options(thread.tid, HOME_OPTIONS)?;
                tracer.resume_at_home(thread.tid, thread.unfinished)
            });
        }
    }
}

/// Kills a process that is half made, and reaps it: the tracer does not know its threads yet.
#[expect(clippy::disallowed_methods, reason = "the main loop does not know it")]
fn end(pid: i32) {
    // ESRCH: it is not traced any more, and another process may have its pid.
    if ptrace::interrupt(pid).is_err() {
        return;
    }
    ptrace::kill_if_alive(pid);
    threads(pid)
        .into_iter()
        .filter(|tid| *tid != pid)
        .for_each(ptrace::reap);
    ptrace::reap(pid);
}
