//! Refuses [libuv's io_uring](optional_ring) to processes at home, so that they can leave. No filter is on them, so the first calls of
//! their threads are [watched](super::watched_calls): a thread makes its event loop when it begins.

use image::capture::optional_ring;
use image::interrupted_calls::arguments;
use node::api::job::Kept;
use sys::ptrace::Registers;

use super::tracee::Watched;
use super::{Result, Tracer};

/// Calls that are watched of a new program, which loads its libraries first; and of a new thread, or behind a ring.
const PROGRAM_CALLS: u16 = 600;
const THREAD_CALLS: u16 = 100;

impl Tracer {
    /// Watches a new program or thread if it has libuv, unless the job stays at home.
    pub(super) fn watch_for_rings(&mut self, tid: i32, pid: i32) {
        if self.job.setup.kept != Kept::Home && self.job.debuggers.has_libuv(pid) {
            self.watch_at_least(
                tid,
                if tid == pid {
                    PROGRAM_CALLS
                } else {
                    THREAD_CALLS
                },
            );
        }
    }

    /// Has the call fail before which thread `tid` is stopped, if that asks for such a ring. Returns whether it does.
    pub(super) fn refuse_optional_ring(&mut self, tid: i32, regs: Registers) -> Result<bool> {
        let mappings = || std::fs::read(format!("/proc/{tid}/maps")).ok();
        if regs.orig_rax as i64 != libc::SYS_io_uring_setup
            || self.job.setup.kept == Kept::Home
            || !optional_ring::is_asked_for(tid, &arguments(&regs), || Some(regs.rsp), mappings)
        {
            return Ok(false);
        }
        self.watch_at_least(tid, THREAD_CALLS);
        self.fail_call(tid, regs, optional_ring::REFUSED)?;
        Ok(true)
    }

    fn watch_at_least(&mut self, tid: i32, calls: u16) {
        if let Some(tracee) = self.tracees.get_mut(&tid) {
            let watched = tracee.watched.get_or_insert_with(Watched::anew);
            watched.stops_left = watched.stops_left.max(Watched::stops_of(calls));
        }
    }
}
