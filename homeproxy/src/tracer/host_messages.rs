//! Messages of hosts about processes. They are untrusted input: only the host of a process's body
//! is heard.

use std::sync::Arc;

use image::process_state::cpu_time::CpuTime;
use protocol::messages::control::{PARENT_ENDED, ToHome, ToHost};
use sys::ptrace;

use super::orphans::end_orphan;
use super::{Result, Tracer, core_file};
use crate::hosts::Host;
use crate::placement::program_usage::End;

impl Tracer {
    /// Handles a message of a host about a process.
    pub(super) fn handle_message(&mut self, host: &Arc<Host>, message: ToHome) -> Result<()> {
        match message {
            // Accept the message even if the process has left that host since: the kernel decides
            // all the same.
            ToHome::StopSelf { pid, signal } if self.was_at(pid, host) => self.stop_by(pid, signal),
            ToHome::Undelivered { pid, signal } if self.has_executed_from(pid, host) => {
                ptrace::kill(pid, signal)
            }
            ToHome::Interrupt { tid, request } if self.is_at(tid, host) => {
                self.interrupt(tid, request)
            }
            ToHome::ThreadExited { tid, .. } if self.is_at(tid, host) => {
                let thread = self.job.deputies.thread(tid);
                match thread.is_some_and(|thread| thread.deputy.recovery.postpones_exit(tid)) {
                    true => Ok(()),
                    false => self.end_thread(tid),
                }
            }
            ToHome::Queued { us } => {
                self.job.journal.queued(|| us);
                Ok(())
            }
            // The process may have come home or executed a program since.
            ToHome::Used {
                pid,
                user_ns,
                system_ns,
                peak_bytes,
            } if self.was_at(pid, host) => {
                let used = CpuTime { user_ns, system_ns };
                self.job.accounts.used(pid, used);
                self.job.journal.computed(host.node, used);
                self.needs.used(pid, host.node, used, peak_bytes);
                Ok(())
            }
            ToHome::BodyExited { pid, .. } | ToHome::Cannot { pid, .. }
                if self.is_recovering(pid) =>
            {
                Ok(())
            }
            // By the host's OOM killer, say. One that has killed itself does so again at home.
            ToHome::BodyExited {
                pid,
                wait_status: libc::SIGKILL,
            } if self.outlives_body(pid, host) => {
                self.body_lost(pid, host, "it was killed");
                Ok(())
            }
            ToHome::Cannot { pid, reason }
                if self.outlives_body(pid, host) && !self.has_image(pid) =>
            {
                self.body_lost(pid, host, &reason);
                Ok(())
            }
            ToHome::BodyExited { pid, wait_status } if self.leads_at(pid, host) => {
                let deputy = self.job.deputies.deputy(pid);
                let outlet = deputy.and_then(|deputy| deputy.recovery.end());
                self.ended_away(pid);
                self.tell_command_over(pid);
                match outlet {
                    Some(outlet) => self.end_after_output(pid, wait_status, outlet),
                    None => self.end(pid, wait_status),
                }
            }
            ToHome::Cannot { pid, reason } if self.leads_at(pid, host) => {
                self.tell_command_over(pid);
                self.cannot(pid, &reason)
            }
            ToHome::Starved {
                pid,
                departure,
                reason,
            } if self.leads_at(pid, host) && self.has_left_as(pid, departure) => {
                self.tell_command_over(pid);
                self.cannot(pid, &reason)
            }
            ToHome::Say { pid, text } if self.is_at(pid, host) => {
                self.message(pid, &text);
                Ok(())
            }
            ToHome::AskReturn { pid, reason } if self.leads_at(pid, host) => {
                self.recall_home(pid, reason, true)
            }
            ToHome::Closing => {
                self.evacuate(host);
                Ok(())
            }
            ToHome::Crashed { pid } if self.leads_at(pid, host) => {
                if core_file::is_left_by(pid) {
                    return self.recall_home(pid, core_file::REASON.to_owned(), true);
                }
                let reason = core_file::NONE.to_owned();
                host.tell(&ToHost::Remain { pid, reason });
                Ok(())
            }
            ToHome::Refused { pid, instruction } if self.leads_at(pid, host) => {
                self.was_refused(pid, host, instruction)
            }
            ToHome::Remains { pid, reason } if self.leads_at(pid, host) => {
                self.stay_on_host(pid, &reason)
            }
            ToHome::Precedes { pid, number } if self.leads_at(pid, host) => {
                self.begin_precopy_in(pid, number)
            }
            ToHome::Preceded { pid, number } if self.leads_at(pid, host) => {
                self.precopy_in_over(pid, number)
            }
            ToHome::GoesAlong { pid, with }
                if self.leads_at(pid, host) && self.leads_at(with, host) =>
            {
                self.recall_along(pid, with)
            }
            // The process ended in transit: its host did not know it yet when it was notified of
            // that.
            ToHome::Running { pid, .. } if !self.tracees.contains_key(&pid) => {
                host.tell(&ToHost::Kill { pid });
                Ok(())
            }
            ToHome::Running { pid, .. } if self.leads_at(pid, host) => {
                // If it has to leave already, those who wait for its migration wait for that.
                // A snapshot may have begun, after the first call of its body.
                let recall = self.processes.recall(pid);
                if recall.is_none_or(|recall| recall.snapshot.is_some()) {
                    self.moved(pid, &Ok(()));
                    self.release_signals(pid);
                    self.has_arrived(pid);
                }
                Ok(())
            }
            message => {
                let node = &host.name;
                tracing::debug!(
                    "word of node {node} about a process that is not there: {message:?}"
                );
                Ok(())
            }
        }
    }

    /// Reports what a program has used whose body has ended.
    fn ended_away(&mut self, pid: i32) {
        let deputy = self.tracees.get(&pid).and_then(|t| t.thread.as_ref());
        let mapped = self.job.mapped.of(pid).into_iter();
        let end = End {
            pid,
            deputy: deputy.map(|thread| &*thread.deputy),
            files: mapped.map(|(file, _)| file.bytes).sum(),
            program_files: &self.job.program_files,
            name: &|node| self.job.hosts.nodes.name(node),
        };
        self.needs.ended_away(&end);
    }

    /// Returns whether the body of a thread is on `host`.
    pub(super) fn is_at(&self, tid: i32, host: &Arc<Host>) -> bool {
        let thread = self.tracees.get(&tid).and_then(|t| t.thread.as_ref());
        thread.is_some_and(|thread| thread.deputy.is_at(host))
    }

    /// Returns whether a process is on the host that it migrated to with this departure.
    fn has_left_as(&self, pid: i32, departure: u64) -> bool {
        let thread = self.tracees.get(&pid).and_then(|t| t.thread.as_ref());
        thread.is_some_and(|thread| thread.deputy.kept.departure() == departure)
    }

    /// Returns whether the body of process `pid` is on `host`.
    pub(super) fn leads_at(&self, pid: i32, host: &Arc<Host>) -> bool {
        self.is_deputy(pid) && self.is_at(pid, host)
    }

    /// Returns whether the body of process `pid` is on `host`, or was before it migrated last.
    fn was_at(&self, pid: i32, host: &Arc<Host>) -> bool {
        let left = self.processes.get(pid).and_then(|process| process.left);
        left == Some(host.number) || self.leads_at(pid, host)
    }

    /// Returns whether process `pid` has left `host` by an execve. One that has migrated is beyond that host's signals.
    fn has_executed_from(&self, pid: i32, host: &Host) -> bool {
        self.processes
            .get(pid)
            .is_some_and(|process| process.executed_from == Some(host.number))
    }

    pub(super) fn tell_command_over(&mut self, pid: i32) {
        if pid == self.command {
            self.command_over();
        }
    }

    /// Handles a process that cannot run on its host.
    fn cannot(&mut self, pid: i32, reason: &str) -> Result<()> {
        self.job.precopies.end(pid);
        if self.has_image(pid) {
            return self.bring_back(pid, reason);
        }
        if reason == PARENT_ENDED {
            end_orphan(pid);
            return Ok(());
        }
        self.message(
            pid,
            &format!("process {pid} cannot run on its host: {reason}"),
        );
        ptrace::kill(pid, libc::SIGKILL)
    }
}
