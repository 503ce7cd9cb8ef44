//! A deputy becomes its process again from an image that home has: the one that its host could not run, or a feature's.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use image::precopy::Came;
use image::restore::pages::Pages;
use image::restore::remove_window;
use image::{Image, ImageError};
use protocol::messages::control::ToHost;
use reasons::Reason;
use sys::thread::{RankedGuard, lock};
use sys::userfault::Userfault;
use sys::window::Mailbox;

use super::to_home::{LET_GO_INTERVAL, LET_GO_MAX, Memory};
use crate::process::captured::Contents;
use crate::process::deputy::{Deputy, DeputyThread, returning, take_mailboxes};
use crate::tracer::phases::{Purpose, Recall};
use crate::tracer::resume::Resume;
use crate::tracer::table::Phase;
use crate::tracer::tracee::Signals;
use crate::tracer::{Result, Step, Tracer};

impl Tracer {
    /// Returns whether the process can still be restored from the image that its host was to fetch:
    /// its body has never run. A call of the body may arrive before the message that it runs.
    pub(in crate::tracer) fn has_image(&self, pid: i32) -> bool {
        self.deputy_thread(pid).is_some_and(|thread| {
            let begun = thread.deputy.has_begun.load(Ordering::SeqCst);
            lock(&thread.deputy.image).is_some() && !begun
        })
    }

    /// Prepares the deputy of process `pid` for a restore from an image that home has. `reason` cancels its migration, and
    /// `why` is that of its return.
    pub(in crate::tracer) fn recall_without_host(
        &mut self,
        pid: i32,
        reason: &Reason,
        why: Reason,
    ) -> Result<()> {
        let recall = self.processes.recall_mut(pid);
        let mut stops = recall.map_or_else(Vec::new, |recall| std::mem::take(&mut recall.stops));
        self.cancel(pid, reason);
        self.stayed(pid, reason.clone());
        for tid in self.processes.threads_of(pid) {
            if let Some(tracee) = self.tracees.get_mut(&tid) {
                (tracee.signals, tracee.own_mask) = (Signals::Leave, None);
            }
            remove_window::stop_and_hold(tid, &mut stops).map_err(std::io::Error::other)?;
            self.resume(tid, Resume::Run)?;
        }
        let recall = Recall {
            asked: Some(Instant::now()),
            stops,
            ..Recall::new(Purpose::new(why, None))
        };
        self.processes.enter(pid, Phase::Recalled(recall), reason);
        Ok(())
    }

    /// Restores a process at home that was in transit to a host which cannot run it.
    pub(in crate::tracer) fn bring_back(&mut self, pid: i32, reason: &Reason) -> Result<()> {
        let Some(deputy) = self
            .deputy(pid)
            .filter(|deputy| lock(&deputy.image).is_some())
            .cloned()
        else {
            return Ok(());
        };
        tracing::warn!("process {pid} cannot run on its host: {reason}");
        deputy.origin().fail();
        self.recall_without_host(pid, reason, Reason::HostFailed(reason.cause()))?;
        self.restore_when_idle(deputy, reason.clone(), Instant::now());
        Ok(())
    }

    /// Restores the image of `deputy` as soon as its first calls are over, and no lane holds a mailbox.
    fn restore_when_idle(&mut self, deputy: Arc<Deputy>, reason: Reason, since: Instant) {
        let pid = deputy.pid;
        let is_current = self
            .deputy(pid)
            .is_some_and(|current| Arc::ptr_eq(current, &deputy));
        let Some(captured) = lock(&deputy.image).clone().filter(|_| is_current) else {
            return;
        };
        let what = format!("is lost, since {reason}");
        let threads = match self.image_threads(pid, &captured.image) {
            Ok(threads) => threads,
            Err(error) => return self.lose(pid, &what, &error),
        };
        let mailboxes =
            take_mailboxes(&threads).filter(|_| !threads.iter().any(|thread| thread.is_in_call()));
        if mailboxes.is_none() && since.elapsed() < LET_GO_MAX {
            let again = Step::of(pid, move |tracer| {
                tracer.restore_when_idle(deputy, reason, since);
                Ok(())
            });
            return self
                .agenda
                .surely_at(Instant::now() + LET_GO_INTERVAL, again);
        }
        *lock(&deputy.image) = None;
        // The host need not retain anything for it.
        deputy.host.tell(&ToHost::Kill { pid });
        Self::withdraw(&deputy.host, &captured.image);
        let mut image = captured.image.clone();
        let early = std::mem::take(&mut *lock(&deputy.early_signals));
        image.pending.extend_from_slice(&early);
        let is_idle = mailboxes.is_some();
        let (none_came, mut read) = (Came::default(), Vec::new());
        let made = self
            .gather_pages_now(&image, &deputy.host)
            .and_then(|shared| {
                let memory = match &captured.contents {
                    Contents::Bytes(pages) => Memory::Sent(pages.into(), &none_came),
                    Contents::Kept if shared.is_empty() => Memory::Kept,
                    // Paged objects have replaced the shared memory that the deputy has kept.
                    Contents::Kept => {
                        image::capture::pages(&image, pid, &mut read)?;
                        Memory::Sent(Pages::Bytes(&read), &none_came)
                    }
                };
                let mailboxes = mailboxes.ok_or(ImageError::Stays {
                    pid,
                    reason: Reason::InCall,
                })?;
                self.restore(&image, (memory, &shared), &threads, mailboxes)
            });
        match made {
            Ok((stops, userfault)) => {
                let arrival = self.begin_postcopy_in(pid, &image, userfault, deputy.kept().offer());
                self.job.mapped.shared.withdraw(pid);
                self.resume_restored(pid, &image, image.page_bytes(), (&threads, stops), arrival);
            }
            Err(error) => {
                let may_stay = is_idle && !error.has_ended();
                if !may_stay
                    || self
                        .resume_former_body(&deputy, &threads, early, &reason)
                        .is_none()
                {
                    self.lose(pid, &what, &error);
                }
            }
        }
    }

    /// Restores a process from its deputy's `threads`, which are in the order of the image and
    /// stopped afterwards. Returns signals to send again, and what serves the faults of pages that
    /// come later.
    fn restore(
        &mut self,
        image: &Image,
        (memory, shared): (Memory<'_>, &[Arc<File>]),
        threads: &[Arc<DeputyThread>],
        mut mailboxes: Vec<RankedGuard<'_, Mailbox>>,
    ) -> Result<(Vec<i32>, Option<Userfault>), ImageError> {
        let mut deputy = returning(threads, &mut mailboxes);
        let userfault = self.prepare(image, memory, shared, &mut deputy)?;
        Ok((self.enter(image, deputy, threads)?, userfault))
    }

    /// See [`Core::quiesce`](crate::tracer::Core::quiesce).
    pub(in crate::tracer) fn quiesce(
        &mut self,
        deputy: &Arc<Deputy>,
        tids: &[i32],
    ) -> Option<Vec<Arc<DeputyThread>>> {
        let mut is_quiet = !deputy.replay().is_under_way();
        for thread in self.job.deputies.threads_of(deputy) {
            let (tid, request) = (thread.tid, thread.request.load(Ordering::SeqCst));
            let is_idle = !thread.is_in_call() && thread.mailbox.try_lock().is_some();
            is_quiet &= self.defer_signals(tid) && is_idle && tids.contains(&tid);
            match is_idle {
                true if !tids.contains(&tid) => self.end_thread(tid),
                false if request != 0 => self.interrupt(tid, request),
                _ => {}
            }
        }
        let threads = tids.iter().map(|tid| self.job.deputies.thread(*tid));
        threads.collect::<Option<_>>().filter(|_| is_quiet)
    }

    /// Has thread `tid` block all signals: they keep their details only while pending. Returns whether it does by now.
    fn defer_signals(&mut self, tid: i32) -> bool {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return false;
        };
        let holds = tracee.own_mask.is_some() && tracee.signals == Signals::Leave;
        if !holds {
            tracee.signals = Signals::Hold;
            self.ask_to_stop(tid);
        }
        holds
    }
}
