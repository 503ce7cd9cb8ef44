//! Messages of hosts about processes. They are untrusted input: only the host of a process's body
//! is heard.

use std::sync::Arc;

use image::process_state::cpu_time::{Counts, Spent};
use protocol::messages::control::{ToHome, ToHost};
use reasons::Reason;
use sys::ptrace;

use super::orphans::end_orphan;
use super::{Event, Question, Result, Tracer, core_file};
use crate::accounting::fact::Fact;
use crate::hosts::Host;
use crate::user_message;

impl Tracer {
    /// Whether a message is about another body than the one that its process has on `host`, or answers another recall than the present one.
    fn is_stale(&self, host: &Arc<Host>, message: &ToHome) -> bool {
        let Some(body) = message.body() else {
            return false;
        };
        let leader = self.deputy_thread(body.pid);
        let Some(deputy) = leader
            .map(|thread| &thread.deputy)
            .filter(|of| of.pid == body.pid && of.is_at(host))
        else {
            return true;
        };
        let is_current = match message {
            // What kills a process during its execve kills the new program.
            ToHome::BodyExited { .. } | ToHome::Cannot { .. } => body.number >= deputy.first_body,
            _ => body == deputy.body,
        };
        let recall = self.processes.recall(body.pid).map(|recall| recall.number);
        !is_current
            || message
                .recall()
                .is_some_and(|number| Some(number) != recall)
    }

    /// Handles a message of a host about a process.
    pub(super) fn handle_message(&mut self, host: &Arc<Host>, message: ToHome) -> Result<()> {
        match message {
            // The process ended in transit: its host did not know it yet when it was notified of that.
            ToHome::Running { body } if !self.tracees.contains_key(&body.pid) => {
                host.tell(&ToHost::Kill { pid: body.pid })
            }
            _ if self.is_stale(host, &message) => {
                tracing::debug!("stale message of node {}: {message:?}", host.name)
            }
            // Accept the message even if the process has left that host since: the kernel decides
            // all the same.
            ToHome::StopSelf { pid, signal } if self.was_at(pid, host) => {
                self.stop_by(pid, signal)?
            }
            ToHome::Undelivered { pid, signal } if self.has_executed_from(pid, host) => {
                ptrace::kill(pid, signal)?
            }
            ToHome::Interrupt { tid, request } if self.is_at(tid, host) => {
                self.interrupt(tid, request)
            }
            ToHome::ThreadExited { tid, .. } if self.is_at(tid, host) => {
                if let Some(thread) = self.deputy_thread(tid) {
                    self.ask(Question::ThreadEnded(Arc::clone(thread)));
                }
            }
            // The process may have come home or executed a program since.
            ToHome::Used {
                pid,
                user_ns,
                system_ns,
                peak_bytes,
                events,
            } if self.was_at(pid, host) => {
                let counts = Counts { peak_bytes, events };
                let used = Spent {
                    user_ns,
                    system_ns,
                    counts,
                };
                self.job.accounts.used(pid, used);
                self.job.ledger.record(
                    pid,
                    Fact::Computed {
                        node: host.node,
                        used,
                    },
                );
                self.tell(Event::Used { pid, used });
            }
            ToHome::BodyExited { body, wait_status } => {
                self.ask_about_end(body.pid, Ok(wait_status))
            }
            ToHome::Cannot { body, reason } => self.ask_about_end(body.pid, Err(reason)),
            ToHome::Starved { body, reason } => self.cannot(body.pid, &reason)?,
            ToHome::Flushed { pid } if self.leads_at(pid, host) => self.body_is_over(pid),
            ToHome::Unborn { pid } if self.leads_at(pid, host) => end_orphan(pid),
            ToHome::Say { pid, text } if self.is_at(pid, host) => {
                _ = user_message::write(pid, &text)
            }
            ToHome::AskReturn { body, reason } => self.recall_home(body.pid, reason, true),
            ToHome::Closing => {
                if host.close() {
                    self.tell(Event::HostClosing {
                        host: Arc::clone(host),
                    });
                }
            }
            ToHome::Crashed { body } => {
                if core_file::is_left_by(body.pid) {
                    self.recall_home(body.pid, Reason::CoreFile, true);
                    return Ok(());
                }
                let refusal = Reason::NoCoreFile;
                host.tell(&ToHost::Remain {
                    body,
                    recall: None,
                    refusal,
                });
            }
            ToHome::Refused { body, instruction } => self.was_refused(body, host, instruction),
            ToHome::Remains { body, refusal, .. } => self.stay_on_host(body.pid, &refusal),
            ToHome::Precedes { body, number } => self.begin_precopy_in(body.pid, number),
            ToHome::Preceded { body, number } => self.precopy_in_over(body.pid, number),
            ToHome::GoesAlong { body, other, .. } if self.leads_at(other, host) => {
                self.follow_recall(other, body)
            }
            ToHome::Running { body } => {
                let pid = body.pid;
                if let Some(process) = self.processes.get_mut(pid) {
                    process.owed_registers.clear();
                }
                // If it has to leave already, those who wait for its migration wait for that.
                // A snapshot may have begun, after the first call of its body.
                let recall = self.processes.recall(pid);
                if recall.is_none_or(|recall| recall.snapshot.is_some()) {
                    self.moved(pid);
                    self.release_signals(pid);
                    self.reset_attempts(pid);
                }
            }
            message => {
                let node = &host.name;
                tracing::debug!(
                    "word of node {node} about a process that is not there: {message:?}"
                );
            }
        }
        Ok(())
    }

    fn ask_about_end(&mut self, pid: i32, end: Result<i32, Reason>) {
        if let Some(deputy) = self.deputy(pid) {
            self.ask(Question::BodyEnded(Arc::clone(deputy), end));
        }
    }

    /// Gives up what was to happen on a host that is lost. Its guests are left to the features.
    pub(super) fn host_lost(&mut self, host: Arc<Host>, reason: Reason) {
        tracing::info!("{reason}");
        let mut incomplete = self.job.delegations.lose(&host);
        incomplete.extend(self.job.mapped.shared.host_lost(&host));
        self.cancel_precopies_to(&host, &reason);
        for guest in self.job.deputies.leaders_at(&host) {
            self.job.precopies.end(guest.tid);
        }
        self.tell(Event::HostLost {
            host,
            reason,
            incomplete,
        });
    }

    /// Returns whether the body of a thread is on `host`.
    pub(super) fn is_at(&self, tid: i32, host: &Arc<Host>) -> bool {
        self.deputy_thread(tid)
            .is_some_and(|thread| thread.deputy.is_at(host))
    }

    /// Returns whether the body of process `pid` is on `host`.
    pub(super) fn leads_at(&self, pid: i32, host: &Arc<Host>) -> bool {
        self.deputy(pid).is_some() && self.is_at(pid, host)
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

    /// Handles a process that cannot run on its host.
    pub(super) fn cannot(&mut self, pid: i32, reason: &Reason) -> Result<()> {
        self.body_is_over(pid);
        self.job.precopies.end(pid);
        if self.killed.contains_key(&pid) {
            return Ok(());
        }
        if self.has_image(pid) {
            return self.bring_back(pid, reason);
        }
        let text = format!("process {pid} cannot run on its host: {reason}");
        user_message::kill_because(pid, &text);
        Ok(())
    }
}
