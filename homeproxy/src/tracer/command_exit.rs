//! Whoever waits for the command finds its statistics written, and its files closed. So one of its threads stays stopped at its end until then.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use sys::proc_text::{set_field, status_field};
use sys::ptrace;
use sys::thread::SMALL_STACK_BYTES;

use super::resume::Resume;
use super::{Event, Question, Result, Tracer};
use crate::inbox::Order;
use crate::signals::pending::set::bit;

/// That thread, and the wait status of the command.
#[derive(Clone, Copy)]
pub(super) struct HeldCommand {
    tid: i32,
    status: i32,
}

/// Returns whether a thread ends without a stop. One that was about to end when another ended the
/// whole process does not stop, because it has been killed: ptrace(2), PTRACE_EVENT_EXIT.
fn is_ending(tid: i32) -> bool {
    let Ok(status) = sys::proc_text::read(format!("/proc/{tid}/status")) else {
        return true;
    };
    let own = set_field(&status, "SigPnd:");
    let is_killed = own.is_some_and(|set| set & bit(libc::SIGKILL) != 0);
    is_killed || status_field(&status, "State:").is_some_and(|state| state.starts_with(['Z', 'X']))
}

impl Tracer {
    /// Handles a thread that is about to end.
    pub(super) fn exiting(&mut self, tid: i32) -> Result<()> {
        let status = ptrace::event_message(tid)? as i32;
        if self
            .tracees
            .get(&tid)
            .is_some_and(|tracee| tracee.pid == tid && tracee.thread.is_none())
        {
            self.tell(Event::Ending { pid: tid });
            self.watch_parent(tid);
        }
        let leader = self.tracees.get_mut(&tid).and_then(|tracee| {
            tracee.exiting = Some(status);
            tracee.thread.clone().filter(|_| tracee.pid == tid)
        });
        if let Some(leader) =
            leader.filter(|of| status == libc::SIGKILL && !of.deputy.is_body_over.load(SeqCst))
        {
            return self.await_flush(&leader);
        }
        match status == libc::SIGKILL && self.process_of(tid) != tid {
            true => self.let_exit_when_settled(tid, Instant::now()),
            false => self.let_exit(tid),
        }
        Ok(())
    }

    /// Resumes a thread at its end, unless the command would end with it.
    pub(super) fn let_exit(&mut self, tid: i32) {
        self.disown_futexes(tid);
        let resumed = match (self.final_status(tid), &mut self.held) {
            // The leader is best: once it has ended, only its tracer could pass its end on.
            (_, Some(held)) if tid == self.command => std::mem::replace(&mut held.tid, tid),
            (Some(status), None) => return self.hold_command(HeldCommand { tid, status }),
            _ => tid,
        };
        self.then(resumed, move |tracer| tracer.resume(resumed, Resume::Run));
    }

    /// Returns the wait status of the command, if `tid` is one of its threads and all of them are ending.
    fn final_status(&self, tid: i32) -> Option<i32> {
        let own = self
            .tracees
            .get(&tid)
            .filter(|tracee| tracee.pid == self.command)?;
        let leader = self.tracees.get(&self.command)?;
        // The leader of a guest may have yet to wait for its host.
        let is_early = tid != self.command
            && (self.killed.contains_key(&self.command)
                || leader.thread.is_some() && leader.exiting.is_none());
        let mut threads = self.tracees.iter().filter(|(_, t)| t.pid == self.command);
        let are_ending =
            !is_early && threads.all(|(tid, t)| t.exiting.is_some() || is_ending(*tid));
        leader.exiting.or(own.exiting).filter(|_| are_ending)
    }

    fn hold_command(&mut self, held: HeldCommand) {
        self.held = Some(held);
        self.report(held.status);
        if self
            .tracees
            .values()
            .any(|tracee| tracee.pid != self.command)
        {
            self.then(held.tid, |tracer| {
                tracer.close_files_of_command();
                Ok(())
            });
        }
    }

    /// Closes what the processes that outlive the command do not need, and then has it released.
    fn close_files_of_command(&mut self) {
        let job = Arc::clone(&self.job);
        job.mapped.release_of(self.command);
        job.delegations.end_credit(self.command);
        let close = move || {
            job.delegations.close_all();
            job.narrator.finish();
            job.inbox.order(Order::FilesClosed);
        };
        if sys::thread::spawn("close-files", SMALL_STACK_BYTES, close).is_err() {
            self.release_command();
        }
    }

    pub(super) fn release_command(&mut self) {
        if let Some(HeldCommand { tid, .. }) = self.held.take() {
            self.then(tid, move |tracer| tracer.resume(tid, Resume::Run));
        }
    }

    /// If nothing but the held thread is left of the job, treats the command as ended. Returns that thread, which is still stopped.
    pub(super) fn take_last_thread(&mut self) -> Option<i32> {
        let HeldCommand { tid, status } = self.held?;
        if self
            .tracees
            .keys()
            .any(|other| ![tid, self.command].contains(other))
        {
            return None;
        }
        self.ended(tid, status);
        self.ended(self.command, status);
        Some(tid)
    }

    /// Has the statistics of the command written, which ends with `status`.
    pub(super) fn report(&mut self, status: i32) {
        self.job.ledger.sample_cpu_time(self.command);
        self.ask(Question::Report(status));
    }
}
