//! Threads of the job at home that get memory which guests use on a host. Atomic operations work on one node
//! only, so such a thread waits until the guests are home.
//!
//! * It has mapped a file shared, or attached a System V segment. The calls of threads at home are checked while
//!   guests have such memory. The check comes behind the call: a guest that maps it later then finds the thread's
//!   mapping.
//! * It has come home with an object that another guest has mapped while it was on its way.

pub(crate) mod state;

use std::sync::Arc;
use std::time::{Duration, Instant};

use image::interrupted_calls::{Unfinished, wait_start};
use reasons::Reason;
use sys::ptrace::{self, Registers};

use super::shared_files::attachers::Attached;
use crate::process::table::Phase;
use crate::process::tracee::{PassingStop, Watched};
use crate::shared_memory::attachers::state::Attacher;
use crate::tracer::Tracer;

/// Longest time that a thread waits: guests that cannot come home continue with their own copy.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval at which guests are recalled again: a move may be refused, and more of them may map the object.
const INTERVAL: Duration = Duration::from_millis(10);

impl Tracer {
    /// Checks the calls of all threads at home from now on: a guest is about to share memory that they could map.
    pub(crate) fn watch_attachers(&mut self) {
        for (tid, tracee) in &mut self.tracees {
            if tracee.thread.is_some() || tracee.watched.replace(Watched::anew()).is_some() {
                continue;
            }
            let phase = self
                .processes
                .get(tracee.pid)
                .map(|process| process.phase());
            if !tracee.stopped
                && !tracee.dumps_core
                && !matches!(phase, Some(Phase::Stopping(_) | Phase::Stopped))
            {
                tracee.passing_stop = Some(PassingStop(wait_start::of_blocked(*tid)));
                ptrace::interrupt_if_alive(*tid);
            }
        }
    }

    /// Checks the calls of a new thread, or a new program, if it could map memory of guests.
    pub(crate) fn watch_attacher(&mut self, tid: i32) {
        if self.job.mapped.shared.can_be_attached() {
            self.watch_calls(tid);
        }
    }

    /// Returns the objects for which stopped thread `tid` has to wait because of the call that it has just made.
    pub(crate) fn just_attached(&self, tid: i32) -> Option<Vec<u64>> {
        let shared = &self.job.mapped.shared;
        if !self.is_watched(tid) || !shared.can_be_attached() {
            return None;
        }
        let attached = attached_by(&ptrace::registers(tid).ok()?)?;
        Some(shared.in_the_way(tid, attached)).filter(|objects| !objects.is_empty())
    }

    /// Leaves thread `tid` stopped until no guest has any of these objects mapped.
    pub(crate) fn await_guests(&mut self, tid: i32, objects: Vec<u64>, rest: Option<Unfinished>) {
        let now = Instant::now();
        let attacher = Attacher {
            objects,
            rest,
            next_recall: now,
            until: now + WAIT_MAX,
            _settling: Arc::clone(&self.job.mapped.shared.settling),
        };
        self.attachers.waiting.insert(tid, attacher);
    }

    /// Resumes threads whose objects no guest uses any more, and recalls the guests of the others.
    pub(crate) fn let_attach(&mut self) {
        let (shared, now) = (&self.job.mapped.shared, Instant::now());
        let is_free = |tid: &i32, attacher: &mut Attacher| {
            attacher.objects.retain(|number| shared.is_in_use(*number));
            if attacher.next_recall <= now {
                attacher.next_recall = now + INTERVAL;
                let why = Reason::AttachingAtHome(*tid);
                for number in &attacher.objects {
                    shared.recall(*number, &why);
                }
            }
            attacher.objects.is_empty() || attacher.until <= now
        };
        let free: Vec<_> = self.attachers.waiting.extract_if(is_free).collect();
        for (tid, attacher) in free {
            if let Err(error) = self.resume_call(tid, attacher.rest) {
                // ESRCH: killed meanwhile.
                tracing::debug!("thread {tid}: {error}");
            }
        }
    }
}

/// Returns what a thread has mapped shared, if it is stopped behind such a call.
fn attached_by(regs: &Registers) -> Option<Attached> {
    let flags = regs.r10 as i32;
    match regs.orig_rax as i64 {
        _ if (regs.rax as i64) < 0 => None,
        libc::SYS_shmat => Some(Attached::Segment(regs.rdi as i32)),
        libc::SYS_mmap if flags & (libc::MAP_SHARED | libc::MAP_ANONYMOUS) == libc::MAP_SHARED => {
            Some(Attached::File(regs.r8 as i32))
        }
        _ => None,
    }
}
