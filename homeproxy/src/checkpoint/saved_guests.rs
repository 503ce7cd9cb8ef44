//! Guests that stay on their hosts for a checkpoint. As for a snapshot they are recalled, and home refuses their
//! images in the end. Their pages go straight into the [file](crate::checkpoint::spool).
//!
//! Under `--survive` they come from a snapshot instead: that releases the output and the descriptors that home holds.

use std::sync::Arc;
use std::time::Instant;

use reasons::Reason;
use sys::thread::lock;

use crate::checkpoint::guests::{Guest, is_self_contained};
use crate::checkpoint::spool::Spool;
use crate::migration::to_home::take_slots;
use crate::process::inbox::Returned;
use crate::process::phases::Purpose;
use crate::recovery::snapshot::Snapshot;
use crate::tracer::{Result, Tracer};

impl Tracer {
    /// Has the host of guest `pid` stop it, and send its pages into `spool`; unless it is recalled already.
    pub(crate) fn recall_for_checkpoint(&mut self, pid: i32, spool: &Arc<Spool>) -> Result<()> {
        let deputy = self.job.deputies.deputy(pid);
        if deputy
            .as_ref()
            .is_some_and(|of| self.job.takes_snapshots_on(&of.host))
        {
            return self.begin_snapshot(pid, u64::MAX);
        }
        let Some(deputy) = deputy.filter(|_| self.processes.recall(pid).is_none()) else {
            return Ok(());
        };
        self.recall_to(pid, Purpose::new(Reason::Snapshot, None))?;
        if let Some(recall) = self.processes.recall_mut(pid) {
            let intake = spool.intake();
            *lock(&deputy.intake) = Arc::downgrade(&intake);
            (recall.snapshot, recall.intake) = (Some(Instant::now()), Some(intake));
        }
        Ok(())
    }

    /// Whether an image was asked for by a checkpoint, or its pages have gone into one.
    pub(crate) fn is_for_checkpoint(&self, returned: &Returned) -> bool {
        let recall = self.processes.recall(returned.pid);
        recall.is_some_and(|recall| recall.intake.is_some())
            || returned.pages.len() as u64 != returned.image.page_bytes()
    }

    /// Copies the snapshots that a group has just had into `spool`, and holds it as if its host had sent whole images.
    pub(crate) fn hold_snapshots(
        &mut self,
        mut all: Vec<Returned>,
        spool: &Arc<Spool>,
    ) -> Result<()> {
        for returned in &mut all {
            let intake = spool.intake();
            let copy = |snapshot: &Snapshot| {
                intake.reserve(snapshot.image().page_bytes());
                snapshot
                    .stored()?
                    .each_piece(|at, piece| intake.write(at, piece))
                    .ok()?;
                Some(snapshot.image().clone())
            };
            if let Some(image) = returned.deputy.recovery.with_snapshot(copy).flatten()
                && let Some(recall) = self.processes.recall_mut(returned.pid)
            {
                (returned.image, returned.pages) = (image, Vec::new());
                recall.intake = Some(intake);
            }
        }
        self.hold_for_checkpoint(all)
    }

    /// Whether home has written the output of held guest `pid`, has ended the threads that its image lacks, and makes no call for it.
    pub(crate) fn has_caught_up(&self, pid: i32) -> bool {
        let recall = self.processes.recall(pid);
        let returned = recall.and_then(|recall| recall.returned.as_ref());
        returned.is_some_and(|of| {
            !of.deputy.recovery.is_writing()
                && !self.has_other_threads(of)
                && take_slots(&self.job.deputies.threads_of(&of.deputy)).is_some()
        })
    }

    /// Keeps a group stopped until the checkpoint is over, if that can use all of its images.
    pub(crate) fn hold_for_checkpoint(&mut self, all: Vec<Returned>) -> Result<()> {
        let is_stored = |returned: &Returned| {
            let intake = self.processes.recall(returned.pid)?.intake.as_ref()?;
            let stored = intake.stored_in(&self.saving.as_ref()?.spool);
            stored.filter(|_| returned.pages.is_empty()).map(drop)
        };
        let are_stored = all.iter().all(|returned| is_stored(returned).is_some());
        let is_usable = |returned: &Returned| is_self_contained(&returned.image, &self.job.digests);
        if are_stored && all.iter().all(is_usable) {
            for returned in all {
                if let Some(recall) = self.processes.recall_mut(returned.pid) {
                    recall.returned = Some(Box::new(returned));
                }
            }
            return Ok(());
        }
        if let Some(saving) = self.saving.as_mut().filter(|_| are_stored) {
            saving.come_home.extend(all.iter().map(|of| of.pid));
        }
        let release = |returned| self.refuse_image(returned);
        all.into_iter().map(release).fold(Ok(()), Result::and)
    }

    /// Whether guest `pid` is stopped for a checkpoint, and its image is here.
    pub(crate) fn is_guest_held(&self, pid: i32) -> bool {
        let recall = self.processes.recall(pid);
        recall.is_some_and(|recall| recall.intake.is_some() && recall.returned.is_some())
    }

    /// Describes a guest that [is held](Self::is_guest_held).
    ///
    /// # Errors
    /// In words, why it cannot be saved.
    pub(crate) fn held_guest(&self, pid: i32, spool: &Arc<Spool>) -> Result<Guest, String> {
        let held = self.processes.recall(pid).and_then(|recall| {
            let pages = recall.intake.as_ref()?.stored_in(spool)?;
            Some((&recall.returned.as_ref()?.image, pages))
        });
        let (image, pages) = held.ok_or("it is in transit")?;
        // The image is untrusted input.
        let own = |tid: i32| {
            self.tracees
                .get(&tid)
                .filter(|of| of.pid == pid)?
                .thread
                .clone()
        };
        let threads: Option<_> = image.threads.iter().map(|thread| own(thread.tid)).collect();
        Ok(Guest {
            pages: pages.map_err(|error| format!("write its memory: {error}"))?,
            threads: threads
                .filter(|_| image.pid == pid)
                .ok_or("its threads are not those of the process")?,
            image: image.clone(),
        })
    }

    /// Resumes all guests that are held.
    pub(crate) fn release_guests(&mut self) {
        let take = |tracer: &mut Tracer, pid| {
            let recall = tracer.processes.recall_mut(pid)?;
            recall.returned.take_if(|_| recall.intake.is_some())
        };
        for pid in self.processes.pids().collect::<Vec<_>>() {
            if let Some(returned) = take(self, pid) {
                // ESRCH: it has ended.
                let _ = self.refuse_image(*returned);
            }
        }
    }
}
