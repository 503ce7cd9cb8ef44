//! Processes at home whose [monotonic clock](crate::process::guest_clock) is ahead of home's.
//!
//! A process waits out a short lead. It keeps a longer one: it reads its clocks by system calls from then on, and the
//! tracer shifts their results and its deadlines. It stays at home until it executes another program, and so do its
//! children.

use std::sync::Arc;
use std::time::{Duration, Instant};

use image::process_state::clocks::DRIFT_MAX;
use image::process_state::{clock_lead, vdso};
use reasons::Reason;

use super::migration::bound::Bound;
use super::watched_calls::is_at_call;
use super::{HeldThread, Question, Result, Step, Tracer};
use crate::shared_files::attachers::Attached;

impl Tracer {
    pub(super) fn clock_lead(&self, pid: i32) -> Option<Duration> {
        self.processes.get(pid)?.clock_lead
    }

    /// Resumes the `threads` of the restored process `pid`, whose clock is ahead by `lead`. `joined`: the shared objects
    /// that it maps.
    pub(super) fn resume_with_clock(
        &mut self,
        pid: i32,
        lead: Duration,
        mut threads: Vec<HeldThread>,
        joined: Vec<u64>,
    ) {
        if lead > DRIFT_MAX {
            self.attempt(pid, "keep its clock", |tracer| tracer.keep_lead(pid, lead));
            let waits = threads.iter_mut().filter_map(|thread| thread.rest.as_mut());
            waits.for_each(|wait| wait.shift(-(lead.as_nanos() as i64)));
        } else if !lead.is_zero() {
            let resume = Step::of(pid, move |tracer| {
                if tracer.processes.get(pid).is_some() {
                    tracer.resume_restored_threads(threads, &joined);
                }
                Ok(())
            });
            return self.agenda.surely_at(Instant::now() + lead, resume);
        }
        self.resume_restored_threads(threads, &joined);
    }

    fn keep_lead(&mut self, pid: i32, lead: Duration) -> Result<()> {
        vdso::call_for_clocks(pid)?;
        // Processes that have had one clock on their host get one here, too.
        let others = self
            .processes
            .pids()
            .filter_map(|other| self.clock_lead(other));
        let lead = others.fold(lead, Duration::max);
        if let Some(process) = self.processes.get_mut(pid) {
            let reason = Reason::ClockAhead(lead.as_secs_f64().round() as u64);
            process.bound = Some(Bound::now(reason, Duration::ZERO, None));
            process.clock_lead = Some(lead);
        }
        Ok(())
    }

    fn resume_restored_threads(&mut self, threads: Vec<HeldThread>, joined: &[u64]) {
        for thread in threads {
            if joined.is_empty() {
                self.attempt(thread.tid, "resume it", |tracer| {
                    tracer.resume_call(thread.tid, thread.rest)
                });
            } else {
                let _settling = Arc::clone(&self.job.mapped.shared.settling);
                self.ask(Question::Attached(
                    thread,
                    Attached::Objects {
                        numbers: joined.to_vec(),
                        _settling,
                    },
                ));
            }
        }
    }

    /// Shifts the call before or behind which thread `tid` is stopped by SIGTRAP, if its clock has a lead.
    pub(super) fn shift_call(&mut self, tid: i32) -> Result<()> {
        let (lead, is_detaching) = (
            self.clock_lead(self.process_of(tid)),
            self.is_detaching(tid),
        );
        let (Some(lead), Some(tracee)) = (lead, self.tracees.get_mut(&tid)) else {
            return Ok(());
        };
        if let Some(replaced) = tracee.shifted.take() {
            replaced.put_back(tid)?;
        } else if !is_detaching && is_at_call(tid)? {
            tracee.shifted = clock_lead::shift(tid, lead)?;
        }
        Ok(())
    }
}
