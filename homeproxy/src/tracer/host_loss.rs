//! The loss of a host.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use sys::ptrace;

use super::Tracer;
use crate::hosts::Host;
use crate::user_message;

impl Tracer {
    /// Whether all that the program of process `pid` has done is undone, and no signal has gone to its host since.
    fn starts_again(&self, pid: i32) -> bool {
        let deputy = self
            .job
            .deputies
            .deputy(pid)
            .filter(|_| self.has_image(pid));
        deputy.is_some_and(|deputy| deputy.rerun.is_undone() && deputy.signals.load(SeqCst) == 0)
    }

    /// Handles the loss of a host. Its guests end as if killed, and one of them tells its user why.
    /// Processes in transit to it are restored at home, and so are programs that [start again](crate::rerun).
    pub(super) fn host_lost(&mut self, host: &Arc<Host>, reason: &str) {
        let mut incomplete = self.job.delegations.lose(host);
        incomplete.extend(self.job.mapped.shared.host_lost(host));
        let guests = self.tracees.iter().filter(|(tid, t)| **tid == t.pid);
        let mut pids: Vec<i32> = guests.map(|(tid, _)| *tid).collect();
        pids.retain(|pid| self.is_at(*pid, host));
        // Begin with the command: it is the most likely to reach its user.
        pids.sort_unstable_by_key(|pid| (*pid != self.command, *pid));
        let node = &host.name;
        tracing::info!("node {node} is lost ({reason})");
        self.cancel_precopies_to(host, &format!("node {node} is lost ({reason})"));
        let missing = match incomplete.as_slice() {
            [] => String::new(),
            files => format!(
                ". What they have written last may be missing in {}",
                files.join(", ")
            ),
        };
        let mut is_told = false;
        for pid in pids {
            self.job.precopies.end(pid);
            let starts_again = self.starts_again(pid);
            if starts_again {
                let narrator = &self.job.narrator;
                narrator.say(|| {
                    format!("process {pid} starts again at home: node {node} is lost ({reason})")
                });
            } else {
                self.tell_command_over(pid);
            }
            if starts_again || self.has_not_begun(pid) {
                let why = format!("node {node} is lost ({reason})");
                if let Err(error) = self.bring_back(pid, &why) {
                    tracing::debug!("take process {pid} back: {error}");
                }
                continue;
            }
            // A process that is about to end has no standard error any more.
            is_told = is_told
                || user_message::write(
                    pid,
                    &format!(
                        "node {node} is lost ({reason}): process {pid} and all other processes of this job there have ended{missing}"
                    ),
                );
            self.job.mapped.release_of(pid);
            // ESRCH: it has ended by itself.
            let _ = ptrace::kill(pid, libc::SIGKILL);
        }
    }
}
