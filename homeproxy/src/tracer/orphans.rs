//! Children whose parents were killed while they made them.
//!
//! The kernel reports a birth when the parent is about to return from fork(2) or clone(2). If it is
//! killed there, the child is stopped and nobody says whose it is. At home it is adopted without
//! that. If the parent ran on a host, the child has no body there and never will: it is ended.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use image::capture::maps;
use node::api::job::HOME_NODE;
use sys::ptrace;
use sys::thread::lock;

use super::{Result, Step, Tracer};
use crate::hosts::timeout;
use crate::process::deputy::DeputyThread;
use crate::process::kin;
use crate::tracer::tracee::Tracee;
use crate::user_message;

/// Time after which the event of a birth is lost.
const EVENT_MAX: Duration = Duration::from_millis(100);
/// Time after which a host makes no body any more for the child of a process that was killed.
const BODY_MAX: Duration = Duration::from_secs(2);
/// The same if the process has exited. Its child is most likely alive then, and has a slow lane.
const SLOW_BODY_MAX: Duration = Duration::from_secs(15);
/// Flag of memory whose missing pages are still arriving.
const ARRIVES: &[u8; 2] = b"um";
/// Part of the name of the windows of deputies.
const WINDOW: &str = "homenode-window";

impl Tracer {
    /// Looks after the children of thread `tid`, which has ended, that have no bodies yet. `thread`:
    /// its half of a deputy. `status`: its wait status.
    pub(super) fn leaves_children(&mut self, tid: i32, thread: Option<&DeputyThread>, status: i32) {
        let own = self.tracees.iter().filter(|(_, t)| t.parent == Some(tid));
        let own = own.filter(|(_, tracee)| lacks_body(tracee));
        let own: Vec<i32> = own.map(|(child, _)| *child).collect();
        // Its host does not know of a child whose birth was not answered.
        let is_unknown = thread.is_some_and(|thread| thread.is_forking.load(Ordering::SeqCst));
        for child in own {
            if is_unknown {
                end_orphan(child);
            } else {
                self.await_body(child, libc::WIFEXITED(status), Instant::now());
            }
        }
    }

    /// Ends a `child` that gets no body. Its parent has ended at `since`.
    fn await_body(&mut self, child: i32, has_exited: bool, since: Instant) {
        let left = timeout::left(since, if has_exited { SLOW_BODY_MAX } else { BODY_MAX });
        if !left.is_zero() {
            let check = Step::of(child, move |tracer| {
                if tracer.is_orphan(child) {
                    tracer.await_body(child, has_exited, since);
                }
                Ok(())
            });
            return self.agenda.surely_at(Instant::now() + left, check);
        }
        if has_exited {
            let text =
                format!("process {child} has ended: its host has not started it after its fork");
            user_message::write(child, &text);
        }
        end_orphan(child);
    }

    /// Returns whether process `pid` is a child without a body whose parent has ended.
    fn is_orphan(&self, pid: i32) -> bool {
        let tracee = self.tracees.get(&pid).filter(|tracee| lacks_body(tracee));
        let parent = tracee.and_then(|tracee| tracee.parent);
        parent.is_some_and(|parent| !self.tracees.contains_key(&parent))
    }

    /// Leaves a stopped `child` to the event of its parent, but not for ever.
    pub(super) fn await_birth(&mut self, child: i32) {
        let adopt = Step::of(child, move |tracer| {
            // The next time, if it cannot be started yet.
            tracer.await_birth(child);
            tracer.adopt_orphan(child)
        });
        let deadline = self.agenda.at(Instant::now() + EVENT_MAX, adopt);
        self.early.insert(child, deadline);
    }

    fn adopt_orphan(&mut self, child: i32) -> Result<()> {
        if kin::of_thread(child) != child {
            // A thread ends with its process.
            return Ok(());
        }
        let lines = maps::read_with_flags(child)?;
        if lines.iter().any(|line| line.name.contains(WINDOW)) {
            let threads = self.tracees.values().filter_map(|t| t.thread.as_ref());
            let is_expected = threads.into_iter().any(|t| lock(&t.newborn).is_some());
            if !is_expected {
                end_orphan(child);
            }
            return Ok(());
        }
        if lines.iter().any(|line| line.has(ARRIVES)) {
            return Ok(());
        }
        self.early.remove(&child);
        tracing::info!("process {child} is an orphan: its parent was killed while it forked");
        self.adopt(child, child, None);
        self.watch_newborn(child, child);
        self.note_birth(child, kin::parent(child), HOME_NODE);
        self.start_newborn(child)
    }
}

/// Returns whether a process has been forked and its host has bound no lane to it yet.
fn lacks_body(tracee: &Tracee) -> bool {
    let thread = tracee.thread.as_ref();
    thread.is_some_and(|thread| thread.deputy.lacks_body.load(Ordering::SeqCst))
}

/// Ends a child that has no body and will have none.
pub(super) fn end_orphan(child: i32) {
    tracing::info!("process {child} ends: its parent was killed while it forked");
    ptrace::kill_if_alive(child);
}
