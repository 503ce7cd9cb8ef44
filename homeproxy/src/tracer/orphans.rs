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

use super::clone::process_of;
use super::detach::parent_of;
use super::{Result, Tracer};
use crate::process::deputy::DeputyThread;
use crate::process::tracee::Tracee;

/// Time after which the event of a birth is lost.
const EVENT_MAX: Duration = Duration::from_millis(100);
/// Time after which a host makes no body any more for the child of a process that has ended.
const BODY_MAX: Duration = Duration::from_secs(2);
/// Flag of memory whose missing pages are still arriving.
const ARRIVES: &[u8; 2] = b"um";
/// Part of the name of the windows of deputies.
const WINDOW: &str = "homenode-window";

impl Tracer {
    /// Looks after the children of thread `tid`, which has ended, that have no bodies yet. `thread`:
    /// its half of a deputy.
    pub(crate) fn leaves_children(&mut self, tid: i32, thread: Option<&DeputyThread>) {
        let own = self.tracees.iter().filter(|(_, t)| t.parent == Some(tid));
        let own = own.filter(|(_, tracee)| lacks_body(tracee));
        let own: Vec<i32> = own.map(|(child, _)| *child).collect();
        // Its host does not know of a child whose birth was not answered.
        let is_unknown = thread.is_some_and(|thread| thread.is_forking.load(Ordering::SeqCst));
        for child in own {
            match is_unknown {
                true => end_orphan(child),
                false => drop(self.bodiless.insert(child, Instant::now())),
            }
        }
    }

    /// Returns whether process `pid` is a child without a body whose parent has ended.
    fn is_orphan(&self, pid: i32) -> bool {
        let tracee = self.tracees.get(&pid).filter(|tracee| lacks_body(tracee));
        let parent = tracee.and_then(|tracee| tracee.parent);
        parent.is_some_and(|parent| !self.tracees.contains_key(&parent))
    }

    /// Starts or ends the orphans for which nothing is to be expected any more.
    pub(crate) fn look_after_orphans(&mut self) {
        let now = Instant::now();
        let late = self.early.iter_mut();
        let late = late.filter(|(_, since)| **since + EVENT_MAX <= now);
        let late = late.map(|(child, since)| {
            // The next time, if it cannot be started yet.
            *since = now;
            *child
        });
        for child in late.collect::<Vec<_>>() {
            if let Err(error) = self.adopt_orphan(child) {
                tracing::debug!("adopt process {child}: {error}");
            }
        }
        let is_late = |_: &i32, since: &mut Instant| *since + BODY_MAX <= now;
        let bodiless: Vec<_> = self.bodiless.extract_if(is_late).collect();
        for (child, _) in bodiless {
            if self.is_orphan(child) {
                end_orphan(child);
            }
        }
    }

    /// Returns when to do that next.
    pub(crate) fn orphans_until(&self) -> Option<Instant> {
        let early = self.early.values().map(|since| *since + EVENT_MAX);
        let bodiless = self.bodiless.values().map(|since| *since + BODY_MAX);
        early.chain(bodiless).min()
    }

    fn adopt_orphan(&mut self, child: i32) -> Result<()> {
        if process_of(child) != child {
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
        self.journal_birth(child, parent_of(child), HOME_NODE);
        self.start_newborn(child)
    }
}

/// Returns whether a process has been forked and its host has bound no lane to it yet.
fn lacks_body(tracee: &Tracee) -> bool {
    let thread = tracee.thread.as_ref();
    thread.is_some_and(|thread| thread.deputy.lacks_body.load(Ordering::SeqCst))
}

/// Ends a child that has no body and will have none.
pub(crate) fn end_orphan(child: i32) {
    tracing::info!("process {child} ends: its parent was killed while it forked");
    ptrace::kill_if_alive(child);
}
