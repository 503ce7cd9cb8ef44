//! A guest that is killed at home loses no write that has returned.
//!
//! Even SIGKILL stops a deputy at its end, with its descriptors open. It stays there until its host has flushed what it has buffered, so
//! nobody learns of its end before that.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use protocol::messages::control::ToHost;

use super::{Deadline, Question, Result, Step, Tracer};
use crate::hosts::timeout;
use crate::process::deputy::{Deputy, DeputyThread};
use crate::user_message;

const CHECK_EVERY: Duration = Duration::from_millis(200);
/// Longest time in which a host that is not silent neither answers nor adds to its log.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait in all. Otherwise a hostile host could keep a process from ending, by adding to its log for ever.
const FLUSH_MAX: Duration = Duration::from_secs(15 * 60);

/// The leader of such a deputy.
pub(super) struct KilledGuest {
    deputy: Arc<Deputy>,
    since: Instant,
    /// The length of its host's log, and since when that is so.
    progress: (u64, Instant),
    /// `None`: its host has answered.
    next_check: Option<Deadline>,
}

impl Tracer {
    /// Keeps the `leader` of a deputy stopped at its end, and has its body killed.
    pub(super) fn await_flush(&mut self, leader: &DeputyThread) -> Result<()> {
        let (deputy, pid) = (Arc::clone(&leader.deputy), leader.tid);
        self.end_transit(&deputy);
        deputy.host.tell(&ToHost::KillAndFlush { pid });
        leader.abandon();
        self.killed.insert(
            pid,
            KilledGuest {
                deputy,
                since: Instant::now(),
                progress: (0, Instant::now()),
                next_check: None,
            },
        );
        self.check_flush(pid)
    }

    /// Goes on waiting for the host of the killed process `pid`, unless that is lost or stuck. Once the command has ended, no silent
    /// host is waited for: the user wants an end.
    fn check_flush(&mut self, pid: i32) -> Result<()> {
        let is_job_over = self
            .tracees
            .get(&self.command)
            .is_none_or(|leader| leader.exiting.is_some());
        let Some(killed) = self.killed.get_mut(&pid) else {
            return Ok(());
        };
        let host = &killed.deputy.host;
        if host.outbox.applied.count() != killed.progress.0 {
            killed.progress = (host.outbox.applied.count(), Instant::now());
        }
        let is_stuck = timeout::left(killed.progress.1, FLUSH_TIMEOUT).is_zero()
            || timeout::left(killed.since, FLUSH_MAX).is_zero()
            || is_job_over && host.is_silent.load(SeqCst);
        if !is_stuck && !host.is_lost() {
            let check = Step::of(pid, move |tracer| tracer.check_flush(pid));
            killed.next_check = Some(self.agenda.at(Instant::now() + CHECK_EVERY, check));
            return Ok(());
        }
        let files = self.job.delegations.reservations.names_of_process(pid);
        if is_stuck && !files.is_empty() {
            let text = format!(
                "process {pid} was killed while node {} did not answer: {} may lack its last writes",
                host.name,
                files.join(", ")
            );
            user_message::write(pid, &text);
        }
        self.finish_writes(pid);
        Ok(())
    }

    /// Notes that the host of process `pid` has nothing more to report of its body.
    pub(super) fn body_is_over(&mut self, pid: i32) {
        self.deputy(pid)
            .inspect(|deputy| deputy.is_body_over.store(true, SeqCst));
        if self
            .killed
            .get(&pid)
            .is_some_and(|killed| killed.next_check.is_some())
        {
            self.finish_writes(pid);
        }
    }

    fn finish_writes(&mut self, pid: i32) {
        let Some(killed) = self.killed.get_mut(&pid) else {
            return;
        };
        killed.next_check = None;
        let deputy = Arc::clone(&killed.deputy);
        self.ask(Question::LastWrites(deputy));
    }

    pub(super) fn writes_finished(&mut self, pid: i32) {
        if self.killed.remove(&pid).is_some() {
            self.let_exit(pid);
        }
    }
}
