//! Post-copy to home, as the tracer sees it: [`crate::migration::to_home::postcopy`].
//!
//! Until all memory is here the process is traced with EXITKILL: without the home proxy its missing
//! pages would read as zeros. It does not migrate during that time.

use std::sync::Arc;

use sys::ptrace::{self};

use crate::accounting::fact::Fact;
use crate::migration::to_home::postcopy::Arrival;
use crate::tracer::phases::{Goal, PostcopyIn};
use crate::tracer::table::Phase;
use crate::tracer::{HOME_OPTIONS, Result, Tracer};

impl Tracer {
    /// A child of a process at home lacks the same memory. It has not run yet.
    pub(in crate::tracer) fn inherit_postcopy_in(&mut self, child: i32, parent: i32) {
        if let Some(postcopy) = self.processes.postcopy_in(parent) {
            let arrival = Arc::clone(&postcopy.arrival);
            arrival.born(child);
            let postcopy = Phase::PostcopyIn(PostcopyIn::new(arrival));
            self.processes
                .enter(child, postcopy, "its parent lacks memory");
        }
    }

    /// Handles the end of a post-copy: all memory is here, or the processes have been killed.
    pub(in crate::tracer) fn postcopy_in_over(
        &mut self,
        arrival: &Arc<Arrival>,
        result: &Result<(), String>,
    ) {
        let is_meant = |phase: &Phase| {
            let postcopy = phase.postcopy_in();
            postcopy.is_some_and(|postcopy| Arc::ptr_eq(&postcopy.arrival, arrival))
        };
        let pids = self.processes.busy_in(is_meant);
        if result.is_err() {
            for pid in pids {
                // ESRCH: it has ended. Only a child that was forked meanwhile has not been killed
                // yet.
                ptrace::kill_if_alive(pid);
            }
            return;
        }
        for pid in pids {
            let last = self.processes.settle(pid, "all of its memory is here");
            let Some(Phase::PostcopyIn(postcopy)) = last else {
                continue;
            };
            self.job.ledger.record(pid, Fact::Complete);
            for (tid, stop) in postcopy.postponed {
                self.handle(tid, stop);
            }
            if self.is_detaching(pid) || self.processes.get(pid).is_none() {
                continue;
            }
            self.relax_all(pid);
            if let Some(to) = postcopy.next
                && let Err(why) = self.migrate_out(pid, &to)
            {
                self.stayed(pid, why);
            }
        }
    }

    /// Restores the tracing options of a process at home. All threads are stopped for that as for a
    /// migration, so that no call shows it. If one is in a group-stop, each thread does it at its
    /// next stop.
    fn relax_all(&mut self, pid: i32) {
        let mut is_stopped = false;
        for tid in self.processes.threads_of(pid) {
            if let Some(tracee) = self.tracees.get_mut(&tid) {
                tracee.relax = true;
                is_stopped |= tracee.stopped;
            }
        }
        if !is_stopped {
            self.stop_all(pid, Goal::Relax);
        }
    }

    /// Restores the tracing options of a stopped thread, if that is due.
    pub(in crate::tracer) fn relax(&mut self, tid: i32) -> Result<()> {
        let options = HOME_OPTIONS;
        let tracee = self.tracees.get_mut(&tid);
        let is_due = tracee.is_some_and(|t| std::mem::take(&mut t.relax) && t.thread.is_none());
        match is_due {
            true => ptrace::set_options(tid, options),
            false => Ok(()),
        }
    }
}
