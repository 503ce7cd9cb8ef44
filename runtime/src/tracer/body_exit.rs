//! The end of a body or of one of its threads: home is told, and what it has used.

use std::sync::Arc;

use image::process_state::cpu_time::Spent;
use protocol::messages::control::ToHome;
use sys::ptrace::Usage;

use super::Tracer;
use crate::host_tid::HostTid;

impl Tracer {
    /// A body has ended and has used this. Reports it to home.
    pub(crate) fn report_usage(&mut self, outer: HostTid, usage: Usage) {
        let used = Spent::of_rusage(usage.words);
        let thread = self.thread(outer);
        let Some(process) = thread
            .as_ref()
            .map(|thread| &thread.process)
            .filter(|process| process.outer == outer)
        else {
            return;
        };
        let pid = process.pid;
        let successor = self.arrivals.successor(outer);
        if process.migration.is_captured() && successor.is_some() {
            // The process has returned before its old body ended. Its image included this usage.
            return;
        }
        if let Some(image) = successor {
            // Home did not know this usage when it captured the program.
            image.spent = image.spent.plus(used);
            for thread in &mut image.threads {
                // Count it for all threads: most programs had only one.
                thread.spent = thread.spent.plus(used);
            }
        } else if process.migration.is_superseded() {
            // The process has migrated, and its image included the usage.
            return;
        }
        self.supervisor.home.tell_with_next(&ToHome::Used {
            pid,
            user_ns: used.user_ns,
            system_ns: used.system_ns,
            peak_bytes: used.counts.peak_bytes,
            events: used.counts.events,
        });
    }

    /// Kills the body of a process that has been killed at home. Its end is the answer.
    pub(crate) fn kill_and_flush(&mut self, pid: i32) {
        match self.bodies.get_mut(&pid) {
            Some(body) => {
                body.owes_flush = true;
                body.process.outer.kill_if_alive();
            }
            None => self.tell(&ToHome::Flushed { pid }),
        }
    }

    /// A thread has ended and is reaped. If it is a leader, its process has ended.
    pub(crate) fn ended(&mut self, outer: HostTid, wait_status: i32) {
        if let Some(birth) = self.births.forget(outer) {
            self.report_unborn(birth.pid);
        }
        self.suspensions.forget(outer);
        self.shortenings.forget(outer.raw());
        self.zygotes.ended(outer);
        let successor = self.arrivals.ended(outer);
        let Some(thread) = self.supervisor.threads.remove(outer) else {
            return;
        };
        let process = Arc::clone(&thread.process);
        process.signals.forget_thread(thread.tid, outer);
        process.pool.leave();
        // A worker that still waits at home keeps the lane until home answers.
        if let Some(link) = thread.link.try_lock().and_then(|mut link| link.take()) {
            self.supervisor.lanes.recycle(link);
        }
        // A process that has left may be on its way back, with objects that its next body is about to map.
        if !process.migration.is_captured() {
            self.supervisor
                .shared_memory
                .objects
                .end_mapping(thread.tid);
        }
        if outer != process.outer {
            if !process.migration.is_superseded() {
                self.tell(&ToHome::ThreadExited {
                    body: process.body,
                    tid: thread.tid,
                });
            }
            self.leave_if_still(process.pid);
            return;
        }
        let owes_flush = self.bodies.remove(&process.pid).is_some_and(|mut body| {
            body.end_precopy();
            body.owes_flush
        });
        self.supervisor
            .files
            .delegations
            .with(|client| client.exit(process.files.table()));
        self.supervisor.shared_memory.objects.end_watch(outer);
        // What it has written must be at home before its end is known there.
        self.supervisor
            .shared_memory
            .objects
            .tell_changes(&self.supervisor.home);
        // A guest that this host has killed continues at home, with its objects.
        if !self.supervisor.settings.survive || wait_status != libc::SIGKILL || owes_flush {
            self.supervisor.shared_memory.tell_unused();
        }
        self.frozen.thaw(process.body);
        self.leave_without(process.pid);
        process.reports.send_statistics(&self.supervisor.home);
        if owes_flush {
            self.tell(&ToHome::Flushed { pid: process.pid });
        }
        if let Some(arrival) = successor {
            self.admit(arrival);
        } else if !owes_flush && !process.migration.is_superseded() && !self.init.is_ending() {
            let (body, pid) = (process.body, process.pid);
            if wait_status == libc::SIGKILL
                && !self.supervisor.settings.survive
                && crate::oom_kills::claim()
            {
                let text = format!(
                    "process {pid} was killed on its host, probably for lack of memory there (under Slurm: --mem)"
                );
                self.tell(&ToHome::Say { pid, text });
            }
            self.tell(&ToHome::BodyExited { body, wait_status });
            protocol::fault_injection::crash_point("exited");
        }
    }
}
