//! Threads and processes that are born: fork(2), vfork(2), clone(2).
//!
//! The parent stops for the birth, and the child stops before its first instruction. Either stop
//! may be reported first, and the child may even end before the parent's.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use image::deputy::point_at_mailbox;

use sys::thread::lock;
use sys::{pidfd, ptrace};

use super::resume::Resume;
use super::{Event, Result, Tracer};
use crate::accounting::fact::Fact;
use crate::process::deputy::{Deputy, DeputyThread};
use crate::process::kin;
use crate::process::parts::{Handover, Parts};
use node::api::job::HOME_NODE;

impl Tracer {
    /// Handles a fork, vfork or clone: the parent is stopped, the child stops or has stopped.
    pub(super) fn born(&mut self, parent: i32) -> Result<()> {
        let child = ptrace::event_message(parent)? as i32;
        if self.tracees.contains_key(&child) {
            // The event is so late that it was taken for lost.
            self.inherit_tables(parent, child);
            return self.resume(parent, Resume::Run);
        }
        protocol::fault_injection::point("trace-home")?;
        let thread = self.deputy_thread(parent).cloned();
        let has_ended = !ptrace::is_tracee(child);
        match thread {
            None if has_ended => return self.resume(parent, Resume::Run),
            Some(thread) if lock(&thread.newborn).is_none() => {
                // Only an incorrect or hostile host causes this. The child would run the stub
                // without a mailbox.
                tracing::warn!("process {parent} forked at home without a request of its host");
                ptrace::kill(child, libc::SIGKILL)?;
                return self.resume(parent, Resume::Run);
            }
            Some(thread) => self.born_deputy(child, &thread)?,
            None => {
                let pid = kin::of_thread(child);
                self.adopt(child, pid, None);
                if pid == child {
                    let of = self.process_of(parent);
                    let bound = self.processes.get(of).and_then(|p| p.bound.clone());
                    let clock_lead = self.clock_lead(of);
                    if let Some(process) = self.processes.get_mut(child) {
                        (process.bound, process.clock_lead) = (bound, clock_lead);
                    }
                    self.inherit_postcopy_in(child, of);
                    self.watch_newborn(child, of);
                    self.note_birth(child, parent, HOME_NODE);
                } else {
                    match self.is_watched_by_feature(pid) {
                        true => self.watch_calls(child),
                        false => self.watch_attacher(child),
                    }
                    if self.job.debuggers.has_libuv(pid) {
                        self.watch_for_rings(child, pid);
                    }
                }
            }
        }
        self.inherit_tables(parent, child);
        if has_ended {
            // A child of a deputy does not run before this stop, so it was killed.
            self.ended(child, libc::SIGKILL);
        } else if self.early.remove(&child).is_some() {
            self.start_newborn(child)?;
        } else if let Some(tracee) = self.tracees.get_mut(&child) {
            tracee.newborn = true;
        }
        self.resume(parent, Resume::Run)
    }

    fn born_deputy(&mut self, child: i32, parent: &Arc<DeputyThread>) -> Result<()> {
        let Some((place, mailbox)) = lock(&parent.newborn).take() else {
            return Err(std::io::Error::other(
                "it forked at home without a request of its host",
            ));
        };
        let is_thread = parent.newborn_is_thread.load(Ordering::SeqCst);
        let deputy = if is_thread {
            Arc::clone(&parent.deputy)
        } else {
            let places = lock(&parent.deputy.places).clone();
            Arc::new(Deputy {
                parts: parent
                    .deputy
                    .parts
                    .hand_over(Handover::Fork, Parts::default()),
                lacks_body: true.into(),
                clock: parent.deputy.clock.inherited(),
                delegable: parent.deputy.delegable,
                ..Deputy::new(
                    parent.deputy.body.child(child),
                    &parent.deputy.host,
                    pidfd::open(child)?,
                    places,
                    &self.job.write_errors,
                )
            })
        };
        let (pid, node) = (deputy.pid, deputy.host.node);
        let thread = Arc::new(DeputyThread::new(child, deputy, place, mailbox));
        self.job.deputies.insert(&thread);
        self.adopt(child, pid, Some(thread));
        if let Some(tracee) = self.tracees.get_mut(&child) {
            tracee.parent = Some(parent.tid);
        }
        if !is_thread {
            self.job.mapped.inherit(parent.deputy.pid, child);
            let is_forced = self
                .processes
                .get(parent.deputy.pid)
                .is_some_and(|p| p.split.is_forced);
            if let Some(process) = self.processes.get_mut(child) {
                process.split.is_forced = is_forced;
            }
            self.note_birth(child, parent.deputy.pid, node);
        }
        Ok(())
    }

    pub(super) fn note_birth(&mut self, child: i32, parent: i32, node: u32) {
        let parent = self.process_of(parent);
        self.tell(Event::Born { pid: child, parent });
        self.job.accounts.born(child, parent);
        self.job.ledger.record(
            child,
            Fact::Born {
                parent: Some(parent),
                node,
            },
        );
    }

    /// Starts a child: both its first stop and the event of its parent have been reported.
    pub(super) fn start_newborn(&mut self, child: i32) -> Result<()> {
        if let Some(thread) = self.deputy_thread(child).cloned() {
            let mut regs = ptrace::registers(child)?;
            // The child's lane may have posted the first call already.
            point_at_mailbox(&mut regs, thread.place.address, thread.mailbox_address);
            ptrace::set_registers(child, &regs)?;
            self.newborn_signals(child, thread.deputy.pid)?;
        }
        self.resume_at_home(child, None)
    }
}
