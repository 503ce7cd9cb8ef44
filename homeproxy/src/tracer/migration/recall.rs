//! Processes that have to leave their host.
//!
//! All threads of the deputy block all signals first, which stay pending in the kernel here until
//! the process takes them where it resumes. Then its host is asked for its image. If the process
//! cannot leave, home has its host resume it: who runs a process is decided here.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use image::process_state::resend_signals::resend;
use protocol::messages::control::{Apart, Before, Follow, Intent, ToHost};
use reasons::Reason;
use sys::thread::lock;

use crate::inbox::Returned;
use crate::tracer::phases::{Purpose, Recall};
use crate::tracer::table::{Phase, Process};
use crate::tracer::tracee::Signals;
use crate::tracer::{Event, Tracer, WantedPages};

impl Tracer {
    /// Whether process `pid` is a guest that neither moves nor is stopped.
    pub(in crate::tracer) fn can_be_recalled(&self, pid: i32) -> bool {
        let runs = self.deputy(pid).is_some() && !self.tracees[&pid].stopped;
        let recall = self.processes.recall(pid);
        runs && !self.has_image(pid) && recall.is_none_or(|recall| recall.snapshot.is_some())
    }

    /// Recalls a process home. `binds`: it stays there for a while, or as long as it needs to.
    pub(in crate::tracer) fn recall_home(&mut self, pid: i32, reason: Reason, binds: bool) {
        // A recall would defer the signal by which the deputy is to end.
        if self.deputy(pid).is_some_and(|deputy| deputy.is_ending()) {
            return;
        }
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
    }

    /// Recalls a process from its host, to resume at home or on another host.
    pub(in crate::tracer) fn recall_to(&mut self, pid: i32, purpose: Purpose) {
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
    pub(in crate::tracer) fn recall_now(&mut self, pid: i32, purpose: Purpose) {
        if let Some(recall) = self.processes.recall_mut(pid) {
            recall.leave_instead(purpose);
            return;
        }
        if self.deputy(pid).is_none() {
            return;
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
            self.ask_to_stop(tid);
        }
    }

    /// See [`Core::begin_snapshot`](crate::tracer::Core::begin_snapshot).
    pub(in crate::tracer) fn begin_snapshot(&mut self, pid: i32, bytes_max: u64) -> bool {
        if self.processes.recall(pid).is_some() {
            return false;
        }
        self.recall_to(pid, Purpose::new(Reason::Snapshot, None));
        let Some(recall) = self.processes.recall_mut(pid) else {
            return false;
        };
        (recall.snapshot, recall.bytes_max) = (Some(Instant::now()), bytes_max);
        true
    }

    /// Asks the host of a recalled process for its image, with these `pages`.
    pub(in crate::tracer) fn ask_for_image(&mut self, pid: i32, pages: WantedPages) {
        let (Some(deputy), Some(recall)) =
            (self.deputy(pid).cloned(), self.processes.recall_mut(pid))
        else {
            return;
        };
        if !recall.is_ready_to_ask() {
            return;
        }
        let (job, number) = (&self.job, self.job.next_placement());
        (recall.number, recall.asked) = (number, Some(Instant::now()));
        let intent = match () {
            () if recall.examiner.is_some() => Intent::Examination,
            () if recall.snapshot.is_none() && recall.purpose.to.is_none() => Intent::Return,
            () => Intent::Image,
        };
        // Only pages that come with the image can be compared with a template.
        let pages = match (pages, &recall.purpose.to, &recall.precopy) {
            (WantedPages::Any, Some(to), None) if job.templates.cover(pid, to) => WantedPages::All,
            (pages, ..) => pages,
        };
        let takes_later = match &recall.purpose.to {
            // Pages that follow would be lost with their host.
            _ if job.setup.survive || !matches!(pages, WantedPages::Any) => false,
            Some(host) => host.takes_pages_later(),
            // Copy all memory before a process that has to stay at home: it may have come to trace, to be traced, or to watch
            // its memory.
            None => !recall.purpose.binds && !job.debuggers.checks_leaks(pid),
        };
        if takes_later && job.arrivals.are_possible() {
            recall.offer = Some(Arc::new(job.arrivals.announce(&deputy.host)));
        }
        let later = recall.offer.as_ref().map(|offer| Follow {
            number: offer.number,
            bytes_min: job.later_bytes_min,
        });
        let before = match pages {
            WantedPages::Any => self.precopy_in_for(pid, &deputy),
            WantedPages::All => Before::None,
            WantedPages::Since(since) => Before::Unchanged {
                since,
                number: job.next_placement(),
                stays: recall.snapshot.is_some(),
                bytes_max: recall.bytes_max,
            },
        };
        deputy.host.tell(&ToHost::CallHome {
            body: deputy.body,
            recall: number,
            apart: Apart { later, before },
            intent,
        });
    }

    /// A recalled process resumes on its host.
    pub(in crate::tracer) fn stay_on_host(&mut self, pid: i32, reason: &Reason) {
        let Some(recall) = self.processes.end_recall(pid, Phase::Away, reason) else {
            return;
        };
        let was_snapshot = recall.snapshot.is_some();
        let was_examined = recall.examiner.is_some();
        let is_stranded = matches!(reason, Reason::LacksRegisters(_));
        if let Some(process) = self
            .processes
            .get_mut(pid)
            .filter(|_| is_stranded || was_examined)
        {
            process.stranded = is_stranded.then(|| reason.clone());
        }
        if let Some(deputy) = self.deputy(pid).filter(|_| !was_examined).cloned() {
            let reason = reason.clone();
            self.tell(Event::Resumed {
                deputy,
                reason,
                was_snapshot,
            });
        }
        if was_snapshot {
            let stops = self.cancel_recall(pid, recall, reason);
            return self.resume_on_host(pid, &stops);
        }
        if was_examined || *reason == Reason::TooLarge && self.job.setup.survive {
            // Its host was asked for a snapshot before it had to leave.
            let purpose = recall.purpose.clone();
            let stops = self.cancel_recall(pid, recall, reason);
            self.resume_on_host(pid, &stops);
            return self.recall_to(pid, purpose);
        }
        tracing::info!("process {pid} stays where it is: {reason}");
        if let Some(deputy) = self.deputy(pid).filter(|_| reason.is_lasting()) {
            *lock(&deputy.refusal) = Some((Instant::now(), reason.clone()));
            self.job.mapped.forget_stale(pid);
        }
        self.job.mapped.give_up(pid);
        let stops = self.cancel_recall(pid, recall, reason);
        self.stayed(pid, reason.clone());
        self.resume_on_host(pid, &stops)
    }

    /// Refuses an image that was a snapshot. A guest that has to leave its host by now is recalled again, for its pages.
    pub(in crate::tracer) fn refuse_image(&mut self, returned: Returned) {
        let pid = returned.pid;
        let leaves = self.processes.recall_mut(pid).and_then(|recall| {
            let leaves = recall.snapshot.replace(Instant::now()).is_none();
            leaves.then(|| recall.purpose.clone())
        });
        self.refuse(returned, Reason::Snapshot);
        if let Some(purpose) = leaves {
            self.recall_to(pid, purpose);
        }
    }

    /// Releases what was prepared for a recalled process. Returns its deferred signals.
    pub(in crate::tracer) fn cancel_recall(
        &self,
        pid: i32,
        recall: Recall,
        reason: &Reason,
    ) -> Vec<i32> {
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
    pub(in crate::tracer) fn resume_on_host(&mut self, pid: i32, stops: &[i32]) {
        for tid in self.processes.threads_of(pid) {
            if let Some(tracee) = self.tracees.get_mut(&tid) {
                tracee.signals = Signals::Release;
            }
            self.ask_to_stop(tid);
        }
        // ESRCH: killed meanwhile.
        let _ = resend(pid, stops);
    }
}
