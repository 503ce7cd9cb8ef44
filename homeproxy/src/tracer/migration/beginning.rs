//! Programs for a host whose processors can do more than home's begin at home, and migrate as soon as
//! they have begun.
//!
//! A program and its libraries choose their functions when they start, by what the processor can do
//! (cpuid). One that had started there could run nowhere else, so a call that works only at home
//! would fail in it. The dynamic loader has done all that when it jumps to the program's entry
//! point: a breakpoint of the processor stops the thread there.

use std::sync::Arc;
use std::time::{Duration, Instant};

use image::proc_files::entry_point;
use sys::ptrace::{self, Breakpoint};

use crate::accounting::fact::Fact;
use crate::hosts::Host;
use crate::inbox::Destination;
use crate::tracer::resume::Resume;
use crate::tracer::{Deadline, Result, Step, Tracer};

/// Time that a program without a dynamic loader is given to begin.
const UNSEEN: Duration = Duration::from_millis(100);

/// A program that begins at home.
pub(in crate::tracer) struct Beginning {
    /// Where it goes then.
    host: Arc<Host>,
    /// When it counts as begun; `None`: at its entry point.
    _deadline: Option<Deadline>,
}

impl Tracer {
    /// Process `pid` has executed a program that goes to `host` when it has begun. It is stopped at
    /// its execve.
    pub(in crate::tracer) fn begin_at_home(&mut self, pid: i32, host: Arc<Host>) {
        let stops =
            entry_point(pid).is_some_and(|at| ptrace::stop_at(pid, Breakpoint::Entry, at).is_ok());
        let go = Step::of(move |tracer| {
            tracer.go_to_host(pid);
            Ok(())
        });
        let _deadline = (!stops).then(|| self.agenda.at(Instant::now() + UNSEEN, go));
        if let Some(process) = self.processes.get_mut(pid) {
            process.beginning = Some(Beginning { host, _deadline });
        }
    }

    /// Handles a stop of a thread by SIGTRAP, if its program has begun: it migrates. Returns whether it has.
    pub(in crate::tracer) fn handle_entry_point(&mut self, tid: i32) -> Result<bool> {
        let process = self.processes.get(tid);
        if process.is_none_or(|process| process.beginning.is_none())
            || !ptrace::is_stopped_there(tid)?
        {
            return Ok(false);
        }
        ptrace::stop_nowhere(tid, Breakpoint::Entry)?;
        self.go_to_host(tid);
        self.resume(tid, Resume::Run)?;
        Ok(true)
    }

    fn go_to_host(&mut self, pid: i32) {
        let process = self.processes.get_mut(pid);
        if let Some(Beginning { host, .. }) = process.and_then(|process| process.beginning.take())
            && let Err(why) = self.start_move(pid, &Destination::Host(host))
        {
            self.job.journal.record(pid, Fact::Refused { reason: &why });
        }
    }
}
