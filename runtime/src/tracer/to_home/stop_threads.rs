//! Stops all threads of a process that migrates home, and remembers the calls that this interrupts.

use std::collections::BTreeSet;
use std::sync::Arc;

use image::interrupted_calls::wait_start;
use image::interrupted_calls::{self, Unfinished};
use image::process_state::extended_registers;
use protocol::messages::control::{Before, Intent, ToHome};
use reasons::Reason;
use sys::processor::xsave_components;

use crate::guest::phase::Phase;
use crate::guest::{Process, Thread};
use crate::signals::{self, Sets};
use crate::tracer::body::Body;
use crate::tracer::signal_delivery::undo_early_interruption;
use crate::tracer::{Result, Tracer};

impl Tracer {
    /// A thread was stopped by the tracer, before the rest of a call if `unfinished` is given.
    /// Returns whether it stays stopped because its process migrates.
    pub(crate) fn hold(
        &mut self,
        thread: &Arc<Thread>,
        unfinished: Option<Unfinished>,
    ) -> Result<bool> {
        let outer = thread.outer;
        let pid = thread.process.pid;
        let Some(body) = self
            .bodies
            .get_mut(&pid)
            .filter(|body| body.phase() >= Phase::Stopping)
        else {
            return Ok(false);
        };
        let leaving = &mut body.departure;
        if self.births.is_parent(outer) {
            return Ok(false);
        }
        // Restore the call first: where the thread resumes, a signal may come before it and end it.
        undo_early_interruption(thread)?;
        let waiting = interrupted_calls::with_mask(outer.raw(), unfinished)?;
        // A wait with a mask of its own would have to begin again to receive a signal, and the next stop would come first.
        let is_masked = waiting.is_some_and(|wait| wait.mask.is_some());
        let is_due = |sets: Sets| sets.pending & !sets.blocked != 0;
        if !is_masked && signals::sets(outer).is_some_and(is_due) {
            // Deliver the signal before migrating: the call that it interrupts must return on this
            // node. The next wait is another one.
            leaving.waits.remove(&outer);
            return Ok(false);
        }
        let was_suspended = self.suspensions.has(outer);
        self.suspensions.end(outer)?;
        // A signal may have ended that call meanwhile.
        let remembered = thread.call.take_unfinished();
        let known = unfinished
            .filter(|_| !was_suspended)
            .or(remembered.filter(|call| interrupted_calls::is_next(outer.raw(), call)));
        let seen = leaving.waits.remove(&outer);
        // This also puts a thread back before a transfer that has come back short.
        let known = self.shortenings.interrupted(outer.raw())?.or(known);
        let unfinished = known.or_else(|| wait_start::of_stopped(outer.raw(), seen));
        let unfinished = interrupted_calls::with_mask(outer.raw(), unfinished)?;
        leaving.held.insert(outer, unfinished);
        self.leave_if_still(pid);
        Ok(true)
    }

    /// Whether a recalled process is stopped completely and not yet sent.
    fn is_stopped(&self, pid: i32) -> bool {
        let threads = self.supervisor.threads.of(pid);
        let is_still = |body: &Body| {
            let holds = |thread: &Arc<Thread>| body.departure.held.contains_key(&thread.outer);
            body.phase().is_preparing() && threads.iter().all(holds)
        };
        !threads.is_empty() && self.bodies.get(&pid).is_some_and(is_still)
    }

    /// Captures and sends the process if all its threads are stopped. Processes that share its
    /// memory migrate with it, so waits until they are stopped, too.
    pub(crate) fn leave_if_still(&mut self, pid: i32) {
        if !self.is_stopped(pid) {
            return;
        }
        let Some(process) = self.process(pid) else {
            return;
        };
        if let Some(refusal) = self.refusal_by_registers(pid) {
            return self.give_up(&[pid], &refusal);
        }
        if let Some(late) = self.late_sharers_of(pid)
            && let Some(body) = self.bodies.get_mut(&pid)
        {
            return body.departure.called.extend(late);
        }
        let group = self.group_of(&process);
        let moving: Vec<i32> = group
            .iter()
            .copied()
            .filter(|of| !self.is_stopped(*of))
            .collect();
        if moving.is_empty() {
            if group.len() > 1 || !self.ask_for_room(&process) {
                self.send_group(&group);
                // Others wait for those that shared their memory when they were stopped.
                group.into_iter().for_each(|left| self.leave_without(left));
            }
            return;
        }
        let Some(departure) = self.bodies.get_mut(&pid).map(|body| &mut body.departure) else {
            return;
        };
        let (body, recall) = (process.body, departure.recall.number);
        for other in moving {
            if departure.called.insert(other) {
                self.supervisor.home.tell(&ToHome::GoesAlong {
                    body,
                    recall,
                    other,
                });
            }
        }
    }

    /// Returns why stopped process `pid` is not sent, if its registers decide that.
    fn refusal_by_registers(&self, pid: i32) -> Option<Reason> {
        let departure = &self.bodies.get(&pid)?.departure;
        let (intent, home) = (
            departure.recall.intent,
            &self.supervisor.processor.registers_at_home,
        );
        if intent != Intent::Image
            && extended_registers::exceed(xsave_components(), home)
            && let Err(which) = departure
                .held
                .keys()
                .try_for_each(|outer| extended_registers::check_stopped(outer.raw(), home))
        {
            return Some(Reason::LacksRegisters(which));
        }
        (intent == Intent::Examination).then_some(Reason::Snapshot)
    }

    /// Returns the processes that are captured with `process`, itself included, in the order of their pids.
    fn group_of(&self, process: &Process) -> Vec<i32> {
        let mut group = BTreeSet::from([process.pid]);
        group.extend(self.sharers(process));
        let is_paged = |of: &Process| {
            of.memory
                .apart()
                .is_some_and(|apart| !apart.areas(of.outer, 0, u64::MAX).is_empty())
        };
        let stays = |body: &Body| {
            matches!(
                body.departure.recall.apart.before,
                Before::Unchanged { stays: true, .. }
            )
        };
        let mut members = group.iter().filter_map(|pid| self.bodies.get(pid));
        if members.any(|body| stays(body) && is_paged(&body.process)) {
            let can_join = |body: &&Body| body.phase() < Phase::Stopping || stays(body);
            for body in self
                .bodies
                .values()
                .filter(can_join)
                .filter(|body| is_paged(&body.process))
            {
                group.insert(body.process.pid);
                group.extend(self.sharers(&body.process));
            }
        }
        group.into_iter().collect()
    }

    /// Returns the processes that have been recalled along with process `pid`, and have yet to stop, if there are any. Only the
    /// last one searches for sharers again: that reads the mappings of every process.
    fn late_sharers_of(&self, pid: i32) -> Option<Vec<i32>> {
        let called = &self
            .bodies
            .get(self.waiting_for(pid).first()?)?
            .departure
            .called;
        let is_late = |other: &i32| {
            self.bodies
                .get(other)
                .is_some_and(|body| body.phase() != Phase::Sent)
                && !self.is_stopped(*other)
        };
        Some(Vec::from_iter(called.iter().copied().filter(is_late))).filter(|late| !late.is_empty())
    }

    /// A process has ended that others may wait for, to migrate with it.
    pub(crate) fn leave_without(&mut self, pid: i32) {
        for other in self.waiting_for(pid) {
            self.leave_if_still(other);
        }
    }
}
