//! The command is stopped at its end until its statistics, or the hints of `--confine`, are written. Without
//! either nothing stops at its end.

use std::time::{Duration, Instant};

use protocol::messages::control::ToHost;
use sys::proc_text::{set_field, status_field};
use sys::ptrace;

use super::resume::Resume;
use super::{Deadline, Event, Question, Result, Step, Tracer};
use crate::process::deputy::Deputy;
use crate::signals::pending::set::bit;

/// Longest time that a killed command waits for its statistics.
const HOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// The last thread of the command, stopped at its end.
pub(super) struct HeldCommand {
    tid: i32,
    status: i32,
    _deadline: Deadline,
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
    /// Handles a thread that is about to end. The statistics are written while the last thread of
    /// the command is stopped, so that a process that waits for the command finds them.
    pub(super) fn exiting(&mut self, tid: i32) -> Result<()> {
        let status = ptrace::event_message(tid)? as i32;
        if self
            .tracees
            .get(&tid)
            .is_some_and(|tracee| tracee.pid == tid && tracee.thread.is_none())
        {
            self.tell(Event::Ending { pid: tid });
        }
        self.note_cpu_time(tid);
        let tracee = self.tracees.get_mut(&tid);
        let of_command = tracee.is_some_and(|tracee| {
            tracee.exiting = Some(status);
            tracee.pid == self.command
        });
        let mut threads = self.tracees.iter().filter(|(_, t)| t.pid == self.command);
        if of_command && threads.all(|(tid, t)| t.exiting.is_some() || is_ending(*tid)) {
            let leader = self.tracees.get(&self.command);
            let status = leader.and_then(|t| t.exiting).unwrap_or(status);
            let thread = leader.and_then(|t| t.thread.clone());
            if !self.is_command_over
                && let Some(thread) = thread
            {
                return self.hold(tid, status, &thread.deputy);
            }
            self.report(status);
        }
        self.then(tid, move |tracer| tracer.resume(tid, Resume::Run));
        Ok(())
    }

    /// Records the CPU time of process `pid`, if there is one that has not ended.
    fn note_cpu_time(&self, pid: i32) {
        let (journal, accounts) = (&self.job.journal, &self.job.accounts);
        journal.sample_cpu_time(pid, accounts.elsewhere(pid));
    }

    /// Keeps the killed command stopped, and notifies its body of the signal.
    fn hold(&mut self, tid: i32, status: i32, deputy: &Deputy) -> Result<()> {
        let give_up = Step::of(tid, |tracer| {
            tracer.tell_command_over(tracer.command);
            Ok(())
        });
        let _deadline = self.agenda.at(Instant::now() + HOLD_TIMEOUT, give_up);
        self.held = Some(HeldCommand {
            tid,
            status,
            _deadline,
        });
        let mut info = [0; 128];
        info[..4].copy_from_slice(&libc::SIGKILL.to_ne_bytes());
        self.job.deputies.tell_signal(deputy, |seq| ToHost::Signal {
            pid: deputy.pid,
            tid: 0,
            seq,
            info,
        });
        Ok(())
    }

    /// The host of process `pid` has nothing more to report. Resumes the command at its end, if it is that.
    pub(super) fn tell_command_over(&mut self, pid: i32) {
        self.is_command_over |= pid == self.command;
        if let Some(HeldCommand { tid, status, .. }) = self.held.take_if(|_| pid == self.command) {
            self.report(status);
            self.then(tid, move |tracer| tracer.resume(tid, Resume::Run));
        }
    }

    /// Has the statistics of the command written, which ends with `status`.
    pub(super) fn report(&mut self, status: i32) {
        self.note_cpu_time(self.command);
        self.ask(Question::Report(status));
    }
}
