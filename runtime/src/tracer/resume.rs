//! The one place where a thread of a body is resumed or interrupted.
//!
//! Any stop uses up a pending interruption, ptrace(2). So the stop that a thread still owes is derived from its state, and
//! requested again, each time that it resumes.

use image::interrupted_calls::Unfinished;
use sys::ptrace;

use super::body::Body;
use super::{Result, Tracer};
use crate::host_tid::HostTid;

/// How a stopped thread continues.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resume {
    /// Without a signal.
    Run,
    /// With the signal that it was about to receive.
    Signal(i32),
    /// After its interruption, without another one: that would come before a signal that is due, for ever.
    Uninterrupted,
    /// Up to the end of the call that it is stopped in.
    ToCallEnd,
    /// It stays in its group-stop.
    Listen,
}

impl Tracer {
    #[expect(clippy::disallowed_methods, reason = "this is the place")]
    pub(crate) fn resume(&self, outer: HostTid, how: Resume) -> Result<()> {
        if how == Resume::Listen {
            return ptrace::listen(outer.raw());
        }
        if how != Resume::Uninterrupted && self.owes_stop(outer) {
            self.request_stop(outer);
        }
        let signal = if let Resume::Signal(signal) = how {
            signal
        } else {
            0
        };
        match how == Resume::ToCallEnd || self.shortenings.is_running(outer.raw()) {
            true => ptrace::resume_to_call_end(outer.raw(), signal),
            false => ptrace::resume(outer.raw(), signal),
        }
    }

    /// Resumes a thread that is about to make the `rest` of a call, if there is one.
    pub(crate) fn resume_call(&mut self, outer: HostTid, rest: Option<Unfinished>) -> Result<()> {
        self.shortenings.prepare(outer.raw(), rest)?;
        self.resume(outer, Resume::Run)
    }

    /// Interrupts a thread, but not between the deputy's fork and the body's, which that would make fail for ever.
    #[expect(clippy::disallowed_methods, reason = "this is the place")]
    pub(crate) fn request_stop(&self, outer: HostTid) {
        if !self.births.is_parent(outer) {
            ptrace::interrupt_if_alive(outer.raw());
        }
    }

    /// Whether a thread has chores for the tracer, is suspended in vain, or its body is recalled or frozen.
    pub(super) fn owes_stop(&self, outer: HostTid) -> bool {
        let Some(thread) = self.thread(outer) else {
            return false;
        };
        let process = &thread.process;
        let is_held = |body: &Body| body.departure.held.contains_key(&outer);
        !thread.chores.is_empty()
            || self.suspensions.is_in_vain(outer)
            || process.is_leaving() && !self.bodies.get(&process.pid).is_some_and(is_held)
            || self.frozen.has(process.body)
    }
}
