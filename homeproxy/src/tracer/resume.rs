//! The one place where a traced thread at home is resumed, and the one where it is interrupted.
//!
//! Any stop uses up a pending interruption, ptrace(2). So the stop that a thread still owes is derived from its state, and
//! requested again, each time that it resumes.

use image::interrupted_calls::Unfinished;
use sys::ptrace;

use super::{Result, Tracer};
use crate::tracer::tracee::{Signals, Tracee};

/// How a stopped thread continues.
#[derive(Clone, Copy)]
pub(super) enum Resume {
    /// Without a signal.
    Run,
    /// With the signal that it was about to receive.
    Signal(i32),
    /// With such a signal that ends it with a core file.
    DumpCore(i32),
    /// It stays in its group-stop.
    Listen,
}

impl Tracer {
    #[expect(clippy::disallowed_methods, reason = "this is the place")]
    pub(super) fn resume(&mut self, tid: i32, how: Resume) -> Result<()> {
        let signal = match how {
            Resume::Run => 0,
            Resume::Signal(signal) | Resume::DumpCore(signal) => signal,
            Resume::Listen => return ptrace::listen(tid),
        };
        let tracee = self.tracees.get_mut(&tid);
        let has_signal_first = tracee.is_some_and(|tracee| {
            tracee.dumps_core = matches!(how, Resume::DumpCore(_));
            std::mem::take(&mut tracee.has_signal_first) || tracee.dumps_core
        });
        let tracee = self.tracees.get(&tid);
        if !has_signal_first && tracee.is_some_and(|tracee| self.owes_stop(tid, tracee)) {
            self.ask_to_stop(tid);
        }
        let asks_cpu_time = tracee.is_some_and(|tracee| tracee.asks_cpu_time);
        match asks_cpu_time || self.is_watched(tid) || self.shortenings.is_running(tid) {
            true => ptrace::resume_to_call_end(tid, signal),
            false => ptrace::resume(tid, signal),
        }
    }

    /// Interrupts a thread, unless it dumps core: the kernel would stop writing.
    #[expect(clippy::disallowed_methods, reason = "this is the place")]
    pub(super) fn ask_to_stop(&self, tid: i32) {
        if self
            .tracees
            .get(&tid)
            .is_none_or(|tracee| !tracee.dumps_core)
        {
            ptrace::interrupt_if_alive(tid);
        }
    }

    /// Resumes a thread at home that is about to make the `rest` of a call, if there is one.
    pub(super) fn resume_call(&mut self, tid: i32, rest: Option<Unfinished>) -> Result<()> {
        self.shortenings.prepare(tid, rest)?;
        self.resume(tid, Resume::Run)
    }

    /// Whether something is to be done with a thread at its next stop by an interruption.
    fn owes_stop(&self, tid: i32, tracee: &Tracee) -> bool {
        let stopping = self.processes.stopping(tracee.pid);
        stopping.is_some_and(|stopping| !stopping.held.contains(&tid))
            || tracee.signals != Signals::Leave
            || tracee.interrupt.is_some()
            || tracee.ending.is_some()
            || tracee.passing_stop.is_some()
            || self.is_detaching(tid)
    }
}
