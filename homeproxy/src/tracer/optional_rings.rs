//! Refuses [libuv's io_uring](optional_ring) to processes at home, so that they can leave. No filter is on them, so the first calls of
//! their threads are [watched](super::watched_calls): a thread makes its event loop when it begins.

use std::collections::HashMap;
use std::path::PathBuf;

use image::capture::optional_ring;
use image::interrupted_calls::arguments;
use node::api::job::Kept;
use sys::ptrace::Registers;

use super::tracee::Watched;
use super::{Result, Tracer};

/// Calls that are watched of a new program, which loads its libraries first; of a new thread; and behind a ring. Node 24 needs
/// up to 511, 10 and 64.
const PROGRAM_CALLS: u16 = 1000;
const THREAD_CALLS: u16 = 25;
const NEXT_RING_CALLS: u16 = 120;
/// Event loops without a ring after which an executable is not watched any more, such as that of Node 20.
const PLAIN_LOOPS_MAX: u8 = 8;

/// The event loops that each executable with libuv has made; `None`: it has asked for a ring.
#[derive(Default)]
pub(super) struct PlainLoops(HashMap<PathBuf, Option<u8>>);

impl PlainLoops {
    fn of(&mut self, tid: i32) -> &mut Option<u8> {
        let executable = std::fs::read_link(format!("/proc/{tid}/exe"));
        self.0
            .entry(executable.unwrap_or_default())
            .or_insert(Some(0))
    }

    fn add_loop(&mut self, tid: i32) {
        let loops = self.of(tid);
        *loops = loops.map(|loops| loops.saturating_add(1));
    }

    fn add_ring(&mut self, tid: i32) {
        *self.of(tid) = None;
    }

    fn may_want_ring(&mut self, tid: i32) -> bool {
        self.of(tid).is_none_or(|loops| loops < PLAIN_LOOPS_MAX)
    }
}

impl Tracer {
    /// Watches a new program or thread that has libuv, unless the job stays at home.
    pub(super) fn watch_for_rings(&mut self, tid: i32, pid: i32) {
        if self.job.setup.kept != Kept::Home && self.plain_loops.may_want_ring(pid) {
            self.watch_next(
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
        if regs.orig_rax as i64 == libc::SYS_epoll_create1 && self.job.debuggers.has_libuv(tid) {
            self.plain_loops.add_loop(tid);
        }
        let mappings = || std::fs::read(format!("/proc/{tid}/maps")).ok();
        if regs.orig_rax as i64 != libc::SYS_io_uring_setup
            || self.job.setup.kept == Kept::Home
            || !optional_ring::is_asked_for(tid, &arguments(&regs), || Some(regs.rsp), mappings)
        {
            return Ok(false);
        }
        self.plain_loops.add_ring(tid);
        self.watch_next(tid, NEXT_RING_CALLS);
        self.fail_call(tid, regs, optional_ring::REFUSED)?;
        Ok(true)
    }

    /// All of these counts are above that for which other threads are watched.
    fn watch_next(&mut self, tid: i32, calls: u16) {
        if let Some(tracee) = self.tracees.get_mut(&tid) {
            let stops_left = Watched::stops_of(calls);
            tracee.watched = Some(Watched { stops_left });
        }
    }
}

#[test]
fn an_executable_is_watched_for_good_only_if_it_has_asked_for_a_ring() {
    let own = std::process::id().cast_signed();
    let watched_loops = |has_ring| {
        let mut all = PlainLoops::default();
        let is_watched = |_: &i32| {
            let is_watched = all.may_want_ring(own);
            all.add_loop(own);
            if has_ring {
                all.add_ring(own);
            }
            is_watched
        };
        (0..300).filter(is_watched).count()
    };
    assert_eq!(
        [false, true].map(watched_loops),
        [PLAIN_LOOPS_MAX.into(), 300]
    );
}
