//! Snapshots of guests, under `--survive`. One is a recall whose image home stores, and then refuses.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use node::api::job::Kept;
use reasons::Reason;

use crate::job::Job;
use crate::process::deputy::Deputy;
use crate::process::inbox::{Order, Returned};
use crate::process::phases::Purpose;
use crate::recovery::snapshot::{NoSnapshot, Snapshot, Stored};
use crate::tracer::{Result, Tracer};
use crate::user_message;

/// Interval at which guests are checked. An exposed one waits that long for its next snapshot.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Reason why the other processes of a group get no snapshot.
const OTHER_HAS_NONE: &str = "a process that shares its memory can have no snapshot";

impl Tracer {
    /// Begins the snapshots that are due.
    pub(crate) fn take_due_snapshots(&mut self) {
        let now = Instant::now();
        if self.snapshots_until.is_none_or(|until| now < until) {
            return;
        }
        self.snapshots_until = Some(now + CHECK_INTERVAL);
        self.settle_stages();
        let guests = self
            .processes
            .pids()
            .filter_map(|pid| self.job.deputies.deputy(pid))
            .filter(|deputy| !deputy.host.is_near());
        for deputy in Vec::from_iter(guests) {
            // The processes of a group get their first snapshots one by one.
            if !self.has_image(deputy.pid) && self.stopped_with(&deputy).is_none() {
                deputy
                    .recovery
                    .expose("the processes that share its memory have changed");
            }
            self.release_unneeded(&deputy);
            if let Some(bytes_max) = deputy.recovery.due(now)
                && self.can_be_recalled(deputy.pid)
            {
                // ESRCH: it has ended.
                let _ = self.begin_snapshot(deputy.pid, bytes_max);
            }
        }
    }

    /// Returns the processes whose snapshots belong to that of `deputy`, itself included. `None`: one lacks its own,
    /// or another process has mapped a file of theirs since.
    pub(crate) fn stopped_with(&self, deputy: &Arc<Deputy>) -> Option<Vec<Arc<Deputy>>> {
        let read = |snapshot: &Snapshot| (snapshot.image().group.clone(), snapshot.round());
        let (group, round) = deputy.recovery.with_snapshot(read)?;
        let shared = &self.job.mapped.shared;
        let is_paged = |snapshot: &Snapshot| snapshot.image().paged_objects().next().is_some();
        if deputy.recovery.with_snapshot(is_paged)? || shared.is_apart(deputy.pid) {
            shared
                .coherence
                .is_staging(deputy.host.number, round)
                .then_some(())?;
        }
        if group.is_empty() {
            return shared
                .belong_to(&[deputy.pid])
                .then(|| vec![Arc::clone(deputy)]);
        }
        shared.belong_to(&group).then_some(())?;
        let member = |pid: &i32| {
            let other = self.job.deputies.deputy_at(&deputy.host, *pid)?;
            (other.recovery.with_snapshot(Snapshot::round) == Some(round)).then_some(other)
        };
        group.iter().map(member).collect()
    }

    /// Begins the snapshot that a call waits for.
    pub(crate) fn snapshot_for(&mut self, tid: i32, request: u64) -> Result<()> {
        let thread = self.job.deputies.thread(tid);
        let waiting = thread.filter(|thread| thread.interrupt.load(SeqCst) != request);
        match waiting.map(|thread| thread.deputy.pid) {
            Some(pid) if self.can_be_recalled(pid) => self.begin_snapshot(pid, u64::MAX),
            _ => Ok(()),
        }
    }

    /// Recalls a guest for a snapshot of at most so many bytes, unless it is recalled already.
    pub(crate) fn begin_snapshot(&mut self, pid: i32, bytes_max: u64) -> Result<()> {
        if self.processes.recall(pid).is_none() {
            self.recall_to(pid, Purpose::new(Reason::Snapshot, None))?;
            if let Some(recall) = self.processes.recall_mut(pid) {
                (recall.snapshot, recall.bytes_max) = (Some(Instant::now()), bytes_max);
            }
        }
        Ok(())
    }

    /// Process `pid`, which was recalled for a snapshot, resumes on its host for `reason`.
    pub(crate) fn end_snapshot(&self, pid: i32, reason: &Reason) {
        let Some(deputy) = self.job.deputies.deputy(pid) else {
            return;
        };
        if *reason == Reason::TooLarge {
            tracing::debug!("process {pid} gets no snapshot: {reason}");
            deputy
                .recovery
                .with_pace(|pace| pace.put_off(Instant::now()));
        } else if is_failure(reason) {
            self.job
                .keep_snapshot(&deputy, Err(NoSnapshot::Process(reason.to_string())));
        }
    }

    /// Stores the images of a group that have arrived. Returns them, with all their pages, if the group is to leave.
    pub(crate) fn store_images(&mut self, mut all: Vec<Returned>) -> Result<Vec<Returned>> {
        let began = |returned: &Returned| self.processes.recall(returned.pid)?.snapshot;
        let began: Option<Vec<Instant>> = all.iter().map(began).collect();
        let is_partial = all.iter().any(|returned| !returned.image.before.is_empty());
        let round = self.job.next_placement();
        let store = |returned: &Returned| {
            let base = returned.deputy.recovery.take_base();
            let sent = (&returned.image, returned.pages.as_slice());
            let stored = base.map(|base| Stored::of_guest(base, sent, round));
            stored.is_some_and(|stored| self.job.keep_snapshot(&returned.deputy, stored))
        };
        let holds_output = all.iter().any(|of| of.deputy.recovery.holds_output());
        let is_stored = (began.is_some() || is_partial || holds_output) && all.iter().all(store);
        if is_stored {
            let images = Vec::from_iter(all.iter().map(|returned| (returned.pid, &returned.image)));
            self.job.mapped.shared.commit(&images);
        }
        self.commit_pages(&all, Some(round).filter(|_| is_stored && began.is_some()));
        let spool = all.iter().find_map(|returned| self.spool_for(returned.pid));
        if let Some(spool) = spool.filter(|_| began.is_some()) {
            if is_stored {
                all.iter().for_each(|of| self.release_unneeded(&of.deputy));
                return self.hold_snapshots(all, &spool).map(|()| Vec::new());
            }
            let come_home = self.saving.iter_mut().map(|saving| &mut saving.come_home);
            come_home.for_each(|pids| pids.extend(all.iter().map(|of| of.pid)));
        }
        if let Some(began) = began {
            for (returned, began) in all.into_iter().zip(began) {
                let (deputy, bytes) = (Arc::clone(&returned.deputy), returned.pages.len());
                self.release_unneeded(&deputy);
                self.refuse(returned, Reason::Snapshot)?;
                if is_stored {
                    self.count_snapshot(&deputy, began.elapsed(), bytes)?;
                } else if !deputy.recovery.is_failing() {
                    // Otherwise its call would ask for one snapshot of the group after another.
                    self.job.keep_snapshot(&deputy, Err(OTHER_HAS_NONE.into()));
                }
            }
            return Ok(Vec::new());
        }
        let load = |returned: &mut Returned| {
            let load = |snapshot: &Snapshot| snapshot.stored()?.load().ok();
            let loaded = returned.deputy.recovery.with_snapshot(load).flatten();
            loaded
                .map(|whole| (returned.image, returned.pages) = whole)
                .is_some()
        };
        if is_partial && !(is_stored && all.iter_mut().all(load)) {
            for returned in all {
                // Home cannot store the pages that have come, so the host has to send all.
                drop(returned.deputy.recovery.take());
                self.refuse_image(returned)?;
            }
            return Ok(Vec::new());
        }
        for returned in &all {
            if let Some(recall) = self.processes.recall_mut(returned.pid) {
                recall.leave_instead(Purpose::new(Reason::SomeSharerLeaves, None));
            }
            if !is_partial && self.has_other_threads(returned) {
                // Its snapshot needs threads that have to end now.
                returned.deputy.recovery.expose("it is leaving its host");
            }
            self.release_unneeded(&returned.deputy);
        }
        Ok(all)
    }

    /// Whether the deputy still has threads whose bodies have ended.
    pub(crate) fn has_other_threads(&self, returned: &Returned) -> bool {
        self.processes.threads_of(returned.pid).len() > returned.image.threads.len()
    }

    fn count_snapshot(&mut self, deputy: &Deputy, pause: Duration, bytes: usize) -> Result<()> {
        let pid = deputy.pid;
        tracing::info!(
            "snapshot of process {pid}: {} KiB in {pause:.1?}",
            bytes >> 10
        );
        let is_slow = deputy
            .recovery
            .with_pace(|pace| pace.record(Instant::now(), pause));
        let is_forced = self
            .processes
            .get(pid)
            .is_some_and(|of| of.sharing.is_forced);
        match is_slow && !is_forced && self.job.setup.kept != Kept::Locked {
            true => self.recall_home(pid, Reason::SlowSnapshots, true),
            false => Ok(()),
        }
    }

    /// Ends the threads and releases the files that only an earlier snapshot had.
    fn release_unneeded(&self, deputy: &Deputy) {
        let unneeded = deputy.recovery.take_unneeded();
        for tid in unneeded.threads {
            self.job.inbox.order(Order::EndThread { tid });
        }
        for file in unneeded.files {
            self.job.mapped.unmap(deputy.pid, file);
        }
    }
}

impl Job {
    /// Covers `deputy` by a snapshot, or notes why it has none. Returns whether it has one.
    pub(crate) fn keep_snapshot(
        &self,
        deputy: &Deputy,
        stored: Result<Stored, NoSnapshot>,
    ) -> bool {
        let why = match stored {
            Ok(stored) => {
                deputy.recovery.cover(Snapshot::Stored(Box::new(stored)));
                return true;
            }
            Err(why) => why,
        };
        let text = format!(
            "process {} would end with node {}: {why}",
            deputy.pid, deputy.host.name
        );
        let is_new = deputy.recovery.fail(&why.to_string());
        match why {
            NoSnapshot::Disk(_) if is_new => drop(user_message::write(deputy.pid, &text)),
            NoSnapshot::Process(_) if is_new => self.narrator.say(|| text),
            _ => {}
        }
        false
    }
}

/// Whether a guest that resumes for this reason has failed to get its snapshot. Otherwise it has one, or is asked again at once.
fn is_failure(reason: &Reason) -> bool {
    use Reason::{
        Ended, GroupChanged, GroupInterrupted, GroupStopped, NoBody, NoProcessor, Precopy,
        Snapshot, Stopped,
    };
    !matches!(
        reason,
        Snapshot
            | NoBody
            | Ended
            | Stopped
            | GroupInterrupted
            | GroupStopped
            | GroupChanged
            | Precopy
            | NoProcessor
    )
}
