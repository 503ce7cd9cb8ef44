//! The command is stopped at its end until its statistics, or the hints of `--confine`, are written. Without
//! either nothing stops at its end.

use std::time::{Duration, Instant};

use image::capture::peak_memory;
use protocol::messages::control::ToHost;
use sys::proc_text::{set_field, status_field};
use sys::ptrace;

use super::resume::Resume;
use super::{Result, Tracer};
use crate::accounting::profile::cpu_time_us;
use crate::placement::program_usage::{End, mapped_bytes};
use crate::process::deputy::Deputy;
use crate::process::tracee::Held;
use crate::signals::pending::set::bit;

/// Longest time that a killed command waits for its statistics.
const HOLD_TIMEOUT: Duration = Duration::from_secs(2);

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
    pub(crate) fn exiting(&mut self, tid: i32) -> Result<()> {
        let status = ptrace::event_message(tid)? as i32;
        if self.job.setup.best
            && let Some(tracee) = self.tracees.get(&tid)
            && tracee.pid == tid
            && tracee.thread.is_none()
            && !tracee.is_helper
        {
            self.ends_here(tid);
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
            if !self.command_over
                && let Some(thread) = thread
            {
                return self.hold(tid, status, &thread.deputy);
            }
            self.finish_journal(status);
        }
        self.resume(tid, Resume::Run)
    }

    /// Records the CPU time of process `pid`, if there is one that has not ended.
    fn note_cpu_time(&self, pid: i32) {
        let (journal, accounts) = (&self.job.journal, &self.job.accounts);
        journal.used(pid, accounts.elsewhere(pid));
    }

    /// Reports what the program of a process at home has used, before its end. An earlier program
    /// of the process may have used some of that.
    fn ends_here(&mut self, pid: i32) {
        let cpu = cpu_time_us(pid) as f64 / 1e6;
        let Some(peak_bytes) = peak_memory::of(pid) else {
            return;
        };
        let end = End {
            pid,
            deputy: None,
            files: mapped_bytes(pid),
            name: &|node| self.job.hosts.nodes.name(node),
        };
        if let Some(usage) = self.needs.ends_here(&end, cpu, peak_bytes) {
            self.tell_placer(|placer| placer.ends(pid, usage, true));
        }
    }

    /// Keeps the killed command stopped, and notifies its body of the signal.
    fn hold(&mut self, tid: i32, status: i32, deputy: &Deputy) -> Result<()> {
        let until = Instant::now() + HOLD_TIMEOUT;
        self.held = Some(Held { tid, status, until });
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

    /// Resumes the command at its end: its host has reported everything.
    pub(crate) fn command_over(&mut self) {
        self.command_over = true;
        if let Some(held) = self.held.take() {
            self.finish_journal(held.status);
            // ESRCH: killed once more.
            let _ = self.resume(held.tid, Resume::Run);
        }
    }

    /// Returns until when the command stays stopped at its end, if it is.
    pub(crate) fn held_until(&mut self) -> Option<Instant> {
        let until = self.held.as_ref()?.until;
        if until <= Instant::now() {
            self.command_over();
            return None;
        }
        Some(until)
    }

    /// Writes the statistics of the command, which ends with `status`.
    pub(crate) fn finish_journal(&self, status: i32) {
        self.note_cpu_time(self.command);
        if let Some(confined) = &self.job.confined {
            confined.command_ends(status != 0 || self.job.setup.verbose);
        }
        self.job.finish_profile(
            self.placer
                .as_ref()
                .map(|placer| placer.idle_time())
                .filter(|_| libc::WIFEXITED(status)),
        );
        if let Err(error) = self.job.journal.finish(self.command, status) {
            self.message(self.command, &error);
        }
    }
}
