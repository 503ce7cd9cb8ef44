//! Programs for a host whose processors can do more than home's begin at home, and migrate as soon as
//! they have begun.
//!
//! A program and its libraries choose their functions when they start, by what the processor can do
//! (cpuid). One that had started there could run nowhere else, so a call that works only at home
//! would fail in it. The dynamic loader has done all that when it jumps to the program's entry
//! point: a breakpoint of the processor stops the thread there.

pub(crate) mod state;

use std::sync::Arc;
use std::time::{Duration, Instant};

use image::proc_files::entry_point;
use sys::ptrace::{self, Breakpoint};

use crate::hosts::Host;
use crate::migration::to_host::beginning::state::Beginning;
use crate::process::inbox::Destination;
use crate::tracer::resume::Resume;
use crate::tracer::{Result, Tracer};

/// Time that a program without a dynamic loader is given to begin.
const UNSEEN: Duration = Duration::from_millis(100);

impl Tracer {
    /// Process `pid` has executed a program that goes to `host` when it has begun. It is stopped at
    /// its execve.
    pub(crate) fn begins(&mut self, pid: i32, host: Arc<Host>) {
        let stops =
            entry_point(pid).is_some_and(|at| ptrace::stop_at(pid, Breakpoint::Entry, at).is_ok());
        let due = (!stops).then(|| Instant::now() + UNSEEN);
        self.beginnings.insert(pid, Beginning { host, due });
    }

    /// Handles a stop of a thread by SIGTRAP. Returns whether its program has begun: then it migrates.
    pub(crate) fn has_begun(&mut self, tid: i32) -> Result<bool> {
        if !self.beginnings.contains_key(&tid) || !ptrace::is_stopped_there(tid)? {
            return Ok(false);
        }
        ptrace::stop_nowhere(tid, Breakpoint::Entry)?;
        self.go_to_host(tid);
        self.resume(tid, Resume::Run)?;
        Ok(true)
    }

    fn go_to_host(&mut self, pid: i32) {
        if let Some(Beginning { host, .. }) = self.beginnings.remove(&pid)
            && let Err(why) = self.start_move(pid, &Destination::Host(host))
        {
            self.job.journal.refused(pid, &why);
        }
    }

    /// Returns when the next program counts as begun.
    pub(crate) fn beginnings_until(&self) -> Option<Instant> {
        self.beginnings.values().filter_map(|of| of.due).min()
    }

    /// Sends away the programs that count as begun.
    pub(crate) fn send_begun(&mut self) {
        let now = Instant::now();
        let is_due = |of: &Beginning| of.due.is_some_and(|due| due <= now);
        let due = self.beginnings.iter().filter(|(_, of)| is_due(of));
        let due: Vec<i32> = due.map(|(pid, _)| *pid).collect();
        for pid in due {
            self.go_to_host(pid);
        }
    }
}
