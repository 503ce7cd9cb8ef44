//! Processes that have to leave their host.
//!
//! All threads of the deputy block all signals first, which stay pending in the kernel here until
//! the process takes them where it resumes. Then its host is asked for its image. If the process
//! cannot leave, home has its host resume it: who runs a process is decided here.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use image::process_state::resend_signals::resend;
use reasons::Reason;
use sys::ptrace;

use crate::process::inbox::Returned;
use crate::process::phases::{Purpose, Recall};
use crate::process::table::{Phase, Process};
use crate::process::tracee::Signals;
use crate::tracer::{Result, Tracer};

impl Tracer {
    /// Whether process `pid` is a guest that neither moves nor is stopped.
    pub(crate) fn can_be_recalled(&self, pid: i32) -> bool {
        let runs = self.is_deputy(pid) && !self.tracees[&pid].stopped;
        let recall = self.processes.recall(pid);
        runs && !self.has_image(pid) && recall.is_none_or(|recall| recall.snapshot.is_some())
    }

    /// Recalls a process home. `binds`: it stays there for a while, or as long as it needs to.
    pub(crate) fn recall_home(&mut self, pid: i32, reason: Reason, binds: bool) -> Result<()> {
        let to = None;
        let purpose = Purpose { reason, binds, to };
        let Some(recall) = self.processes.recall_mut(pid) else {
            return self.recall_to(pid, purpose);
        };
        recall.leave_instead(purpose.clone());
        recall.can_wait = false;
        if recall.purpose.to.is_some() {
            let diverted = Reason::Diverted(purpose.reason.cause());
            recall.purpose = purpose;
            self.stayed(pid, diverted);
        } else if binds && !recall.purpose.binds {
            // Recalled for another reason before, it has to stay at home as well.
            recall.purpose = purpose;
        }
        Ok(())
    }

    /// Recalls a process from its host, to resume at home or on another host.
    pub(crate) fn recall_to(&mut self, pid: i32, purpose: Purpose) -> Result<()> {
        if let Some(Phase::PrecopyIn(copy)) = self.processes.get(pid).map(Process::phase) {
            let (copy, reason) = (Arc::clone(copy), &purpose.reason);
            self.processes.settle(pid, reason);
            if !copy.goes_to(purpose.to.as_ref()) {
                self.stayed(pid, Reason::Overtaken(reason.cause()));
            }
            self.cancel_precopy_in(pid, copy);
        }
        self.recall_now(pid, purpose)
    }

    /// Recalls a process, and keeps the memory that has been copied ahead, if any has.
    pub(crate) fn recall_now(&mut self, pid: i32, purpose: Purpose) -> Result<()> {
        if let Some(recall) = self.processes.recall_mut(pid) {
            recall.leave_instead(purpose);
            return Ok(());
        }
        if !self.is_deputy(pid) {
            return Ok(());
        }
        let threads = self.processes.threads_of(pid);
        let precopy = match self.processes.get(pid).map(Process::phase) {
            Some(Phase::PrecopyIn(copy)) => Some(Arc::clone(copy)),
            _ => None,
        };
        let why = purpose.reason.clone();
        let recall = Recall {
            open: threads.iter().copied().collect(),
            precopy,
            ..Recall::new(purpose)
        };
        self.processes.enter(pid, Phase::Recalled(recall), &why);
        for tid in threads {
            if let Some(tracee) = self.tracees.get_mut(&tid) {
                tracee.signals = Signals::Hold;
                if let Some(thread) = &tracee.thread {
                    thread.deputy.is_leaving.store(true, Ordering::SeqCst);
                    // Release its calls, which are interrupted now.
                    thread.deputy.is_withheld.store(false, Ordering::SeqCst);
                }
            }
            ptrace::interrupt_if_alive(tid);
        }
        Ok(())
    }

    /// A recalled process resumes on its host.
    pub(crate) fn stay_on_host(&mut self, pid: i32, reason: &Reason) -> Result<()> {
        let Some(recall) = self.processes.end_recall(pid, Phase::Away, reason) else {
            return Ok(());
        };
        if recall.snapshot.is_some() {
            match recall.intake {
                Some(_) => self.note_refusal(pid, reason),
                None => self.end_snapshot(pid, reason),
            }
            let stops = self.cancel_recall(pid, recall, reason);
            return self.resume_on_host(pid, &stops);
        }
        if *reason == Reason::TooLarge && self.job.setup.survive {
            // Its host was asked for a snapshot before it had to leave.
            let purpose = recall.purpose.clone();
            let stops = self.cancel_recall(pid, recall, reason);
            self.resume_on_host(pid, &stops)?;
            return self.recall_to(pid, purpose);
        }
        tracing::info!("process {pid} stays where it is: {reason}");
        self.job.mapped.give_up(pid);
        let stops = self.cancel_recall(pid, recall, reason);
        self.stayed(pid, reason.clone());
        self.resume_on_host(pid, &stops)
    }

    /// Refuses an image that was a snapshot. A guest that has to leave its host by now is recalled again, for its pages.
    pub(crate) fn refuse_image(&mut self, returned: Returned) -> Result<()> {
        let pid = returned.pid;
        let leaves = self.processes.recall_mut(pid).and_then(|recall| {
            let leaves = recall.snapshot.replace(Instant::now()).is_none();
            leaves.then(|| recall.purpose.clone())
        });
        self.refuse(returned, Reason::Snapshot)?;
        leaves.map_or(Ok(()), |purpose| self.recall_to(pid, purpose))
    }

    /// Releases what was prepared for a recalled process. Returns its deferred signals.
    pub(crate) fn cancel_recall(&self, pid: i32, recall: Recall, reason: &Reason) -> Vec<i32> {
        if let Some(copy) = recall.precopy {
            self.cancel_precopy_in(pid, copy);
        }
        if let Some(returned) = recall.returned {
            // Fails if its lane is gone.
            let _ = returned.answer.send(Err(reason.to_owned()));
        }
        recall.stops
    }

    /// Resumes the body of a recalled process: it gets its signals, and the deferred `stops`.
    pub(crate) fn resume_on_host(&mut self, pid: i32, stops: &[i32]) -> Result<()> {
        for tid in self.processes.threads_of(pid) {
            if let Some(tracee) = self.tracees.get_mut(&tid) {
                tracee.signals = Signals::Release;
            }
            ptrace::interrupt_if_alive(tid);
        }
        resend(pid, stops)
    }
}
