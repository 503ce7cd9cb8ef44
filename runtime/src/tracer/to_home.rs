//! Processes that migrate home.
//!
//! 1. A thread makes a call that works only at home, or home wants the process: home is asked, and
//!    defers the process's signals from then on.
//! 2. Home recalls the process: all threads are told to stop. Calls that wait at home are
//!    interrupted; a result that still arrives is given to its thread first.
//! 3. When all threads are stopped, the process is captured and its image is sent.
//! 4. Home has restored the process: the body ends without a report, after its remaining pages have
//!    been sent. Or home refuses: the threads resume here.
//!
//! The body stays stopped until home has answered, and home starts the process only when it has the
//! whole image. So the process runs in at most one place.

mod capture;
mod crash;
pub(crate) mod precopy;
pub(crate) mod refused_instruction;
pub(crate) mod requests;
mod send;
pub(crate) mod snapshots;
mod stop_threads;

use std::sync::Arc;
use std::time::{Duration, Instant};

use image::interrupted_calls;
use image::interrupted_calls::wait_start;
use protocol::messages::control::{Before, BodyId, ToHome};
use reasons::Reason;
use sys::process::has_lost_leader;

use super::body::{Body, Recall};
use super::signal_delivery::begun_call;
use super::{Tracer, is_executed_here};
use crate::guest::phase::Phase;
use crate::guest::{Process, Thread};
use crate::guest_memory::page_stage::Stage;
use crate::migration::postcopy;

/// Longest time until all threads of a process have stopped. The parent of a vfork stops only when
/// its child has executed a program.
const STILL_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a leading thread that has not stopped is checked: it may have ended, which is
/// reported only after the end of the others.
const LEADER_LOOK: Duration = Duration::from_millis(20);

impl Tracer {
    /// Returns what prevents a process from migrating home now, as far as that is known without a capture.
    pub(crate) fn present_obstacle(&self, process: &Process) -> Option<Reason> {
        // A child of vfork is no obstacle to its parent, which stops only when the memory has been
        // given back.
        let shared = |other: &&Arc<Process>| {
            other.pid != process.pid
                && !other.memory.is_borrowed()
                && other.memory.is_same_as(&process.memory)
        };
        let other = self.processes().find(shared)?;
        Some(Reason::MemoryOf(other.pid))
    }

    /// Home defers the signals of a process and recalls it: stops its threads.
    pub(crate) fn recall(&mut self, pid: i32, recall: Recall) {
        let Some(body) = self.bodies.get_mut(&pid) else {
            return;
        };
        if body.phase() > Phase::Asking {
            // Home has refused the last image, and this message has overtaken the answer.
            body.next_recall = Some(recall);
            return;
        }
        if !matches!(recall.apart.before, Before::Are(_)) {
            body.end_precopy();
        }
        let process = Arc::clone(&body.process);
        let refusal = match () {
            () if self.frozen.has(process.body) => Some(Reason::Stopped),
            () if has_lost_leader(process.outer.raw()) => Some(Reason::LostLeader),
            () => self.present_obstacle(&process),
        };
        if let Some(refusal) = refusal {
            self.refuse_recall(process.body, recall.number, &refusal);
            return self.give_up(&[pid], &refusal);
        }
        if process.memory.pages().are(Stage::Here) {
            self.stop_threads(&process, recall);
        } else if let Some(body) = self.bodies.get_mut(&pid) {
            body.next_recall = Some(recall);
        }
    }

    /// Begins the recall of process `pid` that had to wait, if there is one.
    pub(crate) fn continue_recall(&mut self, pid: i32) {
        if let Some(recall) = self
            .bodies
            .get_mut(&pid)
            .and_then(|body| body.next_recall.take())
        {
            self.recall(pid, recall);
        }
    }

    fn stop_threads(&mut self, process: &Process, recall: Recall) {
        let threads = self.supervisor.threads.of(process.pid);
        let wait = |thread: &Arc<Thread>| {
            Some((thread.outer, wait_start::of_blocked(thread.outer.raw())?))
        };
        let waits = threads.iter().filter_map(wait).collect();
        // Before the phase changes: a worker that sees the new one answers with a restart code, which only a stop hides.
        threads
            .iter()
            .for_each(|thread| self.request_stop(thread.outer));
        let Some(body) = self.bodies.get_mut(&process.pid) else {
            return;
        };
        body.enter(Phase::Stopping);
        let departure = &mut body.departure;
        (departure.recall, departure.since, departure.waits) =
            (recall, Some(Instant::now()), waits);
        process.disturb();
        if let Some(apart) = process.memory.apart() {
            apart.coherence.wake();
        }
        for request in std::mem::take(&mut departure.requests) {
            self.grant(process.pid, request.waiter);
        }
        for thread in threads {
            if let Some(request) = thread.call.request() {
                let tid = thread.tid;
                self.tell(&ToHome::Interrupt { tid, request });
            }
        }
    }

    pub(crate) fn refuse_recall(&self, body: BodyId, recall: u64, refusal: &Reason) {
        let refusal = refusal.clone();
        self.tell(&ToHome::Remains {
            body,
            recall,
            refusal,
        });
    }

    /// Home has cancelled the `recall` with this number, or without one has refused a request.
    pub(crate) fn cancelled(&mut self, pid: i32, recall: Option<u64>, refusal: &Reason) {
        let Some(body) = self.bodies.get_mut(&pid) else {
            return;
        };
        body.next_recall.take_if(|next| Some(next.number) == recall);
        match recall {
            None if body.phase() == Phase::Asking => self.remain(pid, refusal),
            Some(number)
                if body.phase().is_preparing() && body.departure.recall.number == number =>
            {
                self.give_up(&[pid], refusal)
            }
            _ => {}
        }
    }

    fn stopping(&self) -> impl Iterator<Item = &Body> {
        self.bodies
            .values()
            .filter(|body| body.phase() == Phase::Stopping)
    }

    /// Time until the next check for threads that do not stop; `None`: there is nothing to check.
    pub(crate) fn stopping_timeout(&self) -> Option<Duration> {
        let next = self.stopping().map(|body| match lacks_leader(body) {
            true => LEADER_LOOK,
            false => STILL_TIMEOUT / 4,
        });
        next.min()
    }

    /// Gives up migrating processes with a thread that does not stop.
    pub(crate) fn give_up_leaving(&mut self) {
        let refusal = |body: &Body| {
            let waited = body.departure.since?.elapsed();
            let refusal = if waited >= LEADER_LOOK
                && lacks_leader(body)
                && has_lost_leader(body.process.outer.raw())
            {
                Reason::LostLeader
            } else if waited > STILL_TIMEOUT {
                Reason::DoesNotStop
            } else {
                return None;
            };
            Some((body.process.pid, refusal))
        };
        for (pid, refusal) in Vec::from_iter(self.stopping().filter_map(refusal)) {
            self.give_up(&[pid], &refusal);
        }
    }

    /// Returns the recalled processes that wait for process `pid`, to migrate with it.
    pub(crate) fn waiting_for(&self, pid: i32) -> Vec<i32> {
        let waiting = self
            .stopping()
            .filter(|body| body.departure.called.contains(&pid));
        waiting.map(|body| body.process.pid).collect()
    }

    /// Process `pid` is about to stop for a signal: neither it nor those that wait for it migrate.
    pub(crate) fn leave_not_with(&mut self, pid: i32) {
        self.give_up(&self.waiting_for(pid), &Reason::GroupInterrupted);
        if self
            .bodies
            .get(&pid)
            .is_some_and(|body| body.phase().is_preparing())
        {
            self.give_up(&[pid], &Reason::Stopped);
        }
    }

    /// Resumes these processes here, and others that were stopped only to migrate with one of them.
    pub(crate) fn give_up(&mut self, group: &[i32], refusal: &Reason) {
        let mut group = group.to_vec();
        while let Some(pid) = group.pop() {
            group.extend(self.waiting_for(pid));
            let Some(body) = self.bodies.get_mut(&pid) else {
                continue;
            };
            body.end_precopy();
            let (id, recall) = (body.process.body, body.departure.recall.number);
            if body.phase().is_preparing() {
                self.refuse_recall(id, recall, refusal);
            }
            self.remain(pid, refusal);
            group.retain(|other| *other != pid);
        }
    }

    /// Home has decided about a process that was sent.
    pub(crate) fn returned(&mut self, pid: i32, result: Result<(), Reason>) {
        let Some(body) = self.bodies.get_mut(&pid) else {
            return;
        };
        if let Err(refusal) = result {
            body.end_precopy();
            return self.remain(pid, &refusal);
        }
        body.process.migration.supersede();
        match body.enter(Phase::Retired).follows {
            // The body stays stopped until its remaining pages have been sent.
            Some((number, later)) => {
                postcopy::follow(&self.supervisor, &body.process, number, later)
            }
            None => body.process.outer.kill_if_alive(),
        }
    }

    /// Ends the departure of process `pid`, which resumes here.
    pub(crate) fn remain(&mut self, pid: i32, refusal: &Reason) {
        let is_departing =
            |body: &&mut Body| !matches!(body.phase(), Phase::Running | Phase::Retired);
        let Some(body) = self.bodies.get_mut(&pid).filter(is_departing) else {
            return;
        };
        let (process, was_sent) = (Arc::clone(&body.process), body.phase() == Phase::Sent);
        process.signals.forget_owed();
        let departure = body.enter(Phase::Running);
        if departure.needs_home && refusal.is_lasting() {
            body.refusal = Some(refusal.clone());
        }
        if was_sent {
            self.deliver_waiting(&process);
        }
        for (outer, info) in departure.signals {
            self.send_again(outer, info);
        }
        for (outer, wait) in departure.held {
            if let Some(thread) = self.thread(outer) {
                // Home receives the rest of a call, as from a thread that has just arrived.
                let rest = wait.filter(|call| {
                    !is_executed_here(call.nr) && interrupted_calls::is_next(outer.raw(), call)
                });
                thread.call.resume(begun_call(outer), rest);
            }
            let resumed = self.resume_call(outer, wait);
            self.check(outer, "resume it", resumed);
        }
        for request in departure.requests {
            self.deny(&process, request, refusal);
        }
        self.continue_recall(pid);
    }
}

/// Whether the leading thread of a recalled body has not stopped yet.
fn lacks_leader(body: &Body) -> bool {
    !body.departure.held.contains_key(&body.process.outer)
}
