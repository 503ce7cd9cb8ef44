//! Snapshots of guests, under `--survive`. One is a recall whose image home stores, and then refuses.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use reasons::Reason;

use super::services::Services;
use super::snapshot::{NoSnapshot, Snapshot, Stored};
use super::{covered, stages};
use crate::accounting::narrator::Narrator;
use crate::inbox::{Order, Returned};
use crate::job::Job;
use crate::process::deputy::{Deputy, DeputyThread};
use crate::tracer::{Core, Event, Feature, Gone, WantedPages};
use crate::user_message;

/// Interval at which guests are checked. An exposed one waits that long for its next snapshot.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Reason why the other processes of a group get no snapshot.
const OTHER_HAS_NONE: &str = "a process that shares its memory can have no snapshot";

/// Keeps guests covered. The snapshots themselves are [parts](super::Recovery) of their deputies.
pub(crate) struct Snapshots {
    services: Services,
    /// When the guests are next checked for snapshots that are due; `None`: the job takes none.
    next_check: Option<Instant>,
}

/// The images of a group, after home has stored them if it had to.
pub(crate) struct Round {
    pub(crate) images: Vec<Returned>,
    pub(crate) is_stored: bool,
    /// When each guest was recalled; `None`: they have to leave.
    began: Option<Vec<Instant>>,
}

impl Round {
    /// Whether the guests stay on their host.
    pub(crate) fn is_only_snapshot(&self) -> bool {
        self.began.is_some()
    }
}

impl Snapshots {
    pub(crate) fn new(job: &Job) -> Snapshots {
        Snapshots {
            services: Services::of(job),
            next_check: job.setup.survive.then(Instant::now),
        }
    }

    /// Returns the pages that home needs with the next image of `deputy`.
    pub(crate) fn wanted_pages(&self, deputy: &Deputy) -> WantedPages {
        match self.services.takes_snapshots_on(&deputy.host) {
            true => WantedPages::Since(
                deputy
                    .recovery()
                    .with_snapshot(Snapshot::number)
                    .unwrap_or(0),
            ),
            false => WantedPages::Any,
        }
    }

    /// Begins the snapshot that a call waits for.
    pub(crate) fn take_for_call(&self, core: &mut Core, tid: i32, request: u64) {
        if let Some(thread) = self.services.deputies.thread(tid)
            && thread.interrupt.load(SeqCst) != request
            && core.can_be_recalled(thread.deputy.pid)
        {
            core.begin_snapshot(thread.deputy.pid, u64::MAX);
        }
    }

    /// Ends a thread of a deputy whose body has ended, as soon as no snapshot needs it.
    pub(crate) fn end_thread(&self, core: &mut Core, thread: &DeputyThread) {
        if !thread.deputy.recovery().postpones_exit(thread.tid) {
            core.end_thread(thread.tid);
        }
    }

    /// See [`stages::settle`].
    pub(crate) fn settle_stages(&self, core: &mut Core) {
        stages::settle(&self.services, core);
    }

    /// Stores the images of a group that have arrived, if they are snapshots or build on some.
    pub(crate) fn store(&self, core: &Core, images: Vec<Returned>) -> Round {
        let (mut is_stored, mut began) = (false, None);
        if self.are_taken_of(&images) {
            began = images
                .iter()
                .map(|of| core.snapshot_began(of.pid))
                .collect();
            let round = self.services.rounds.next();
            let store = |returned: &Returned| {
                let base = returned.deputy.recovery().take_base();
                let sent = (&returned.image, returned.pages.as_slice());
                let stored = base.map(|base| Stored::of_guest(base, sent, round));
                stored.is_some_and(|stored| {
                    keep_snapshot(&self.services.narrator, &returned.deputy, stored)
                })
            };
            let holds_output = images.iter().any(|of| of.deputy.recovery().holds_output());
            is_stored = (began.is_some() || is_partial(&images) || holds_output)
                && images.iter().all(store);
            if is_stored {
                let images = Vec::from_iter(images.iter().map(|of| (of.pid, &of.image)));
                self.services.mapped.shared.commit(&images);
            }
            let round = Some(round).filter(|_| is_stored && began.is_some());
            stages::commit(&self.services, core, &images, round);
            if began.is_some() {
                images
                    .iter()
                    .for_each(|of| self.release_unneeded(&of.deputy));
            }
        }
        Round {
            images,
            is_stored,
            began,
        }
    }

    /// Resumes the guests of a round on their host, or lets them leave with all their pages.
    pub(crate) fn finish(&self, core: &mut Core, round: Round) {
        let Round {
            mut images,
            is_stored,
            began,
        } = round;
        if let Some(began) = began {
            for (returned, began) in images.into_iter().zip(began) {
                let (deputy, bytes) = (Arc::clone(&returned.deputy), returned.pages.len());
                core.refuse_image(returned);
                if is_stored {
                    self.count(core, &deputy, began.elapsed(), bytes);
                } else if !deputy.recovery().is_failing() {
                    // Otherwise its call would ask for one snapshot of the group after another.
                    keep_snapshot(&self.services.narrator, &deputy, Err(OTHER_HAS_NONE.into()));
                }
            }
            return;
        }
        if self.are_taken_of(&images) {
            let is_partial = is_partial(&images);
            if is_partial && !(is_stored && images.iter_mut().all(load_whole)) {
                for returned in images {
                    // Home cannot store the pages that have come, so the host has to send all.
                    drop(returned.deputy.recovery().take());
                    core.refuse_image(returned);
                }
                return;
            }
            for returned in &images {
                if !is_partial && core.has_other_threads(returned) {
                    // Its snapshot needs threads that have to end now.
                    returned.deputy.recovery().expose("it is leaving its host");
                }
                self.release_unneeded(&returned.deputy);
            }
        }
        match images.iter().any(|of| of.deputy.recovery().is_writing()) {
            true => core.postpone_images(images, Reason::Writing),
            false => core.resume_images(images),
        }
    }

    fn are_taken_of(&self, group: &[Returned]) -> bool {
        group
            .first()
            .is_some_and(|of| self.services.takes_snapshots_on(&of.deputy.host))
    }

    /// Begins the snapshots that are due.
    fn take_due(&self, core: &mut Core, now: Instant) {
        self.settle_stages(core);
        let guests = core.pids().filter_map(|pid| core.deputy(pid));
        for deputy in Vec::from_iter(guests.filter(|deputy| !deputy.host.is_near()).cloned()) {
            // The processes of a group get their first snapshots one by one.
            if !core.has_image(deputy.pid)
                && covered::stopped_with(&self.services, &deputy).is_none()
            {
                deputy
                    .recovery()
                    .expose("the processes that share its memory have changed");
            }
            self.release_unneeded(&deputy);
            if let Some(bytes_max) = deputy.recovery().due(now)
                && core.can_be_recalled(deputy.pid)
            {
                core.begin_snapshot(deputy.pid, bytes_max);
            }
        }
    }

    /// A guest that was recalled for a snapshot resumes on its host for `reason`.
    fn note_outcome(&self, deputy: &Deputy, reason: &Reason) {
        if *reason == Reason::TooLarge {
            tracing::debug!("process {} gets no snapshot: {reason}", deputy.pid);
            deputy
                .recovery()
                .with_pace(|pace| pace.put_off(Instant::now()));
        } else if is_failure(reason) {
            keep_snapshot(
                &self.services.narrator,
                deputy,
                Err(NoSnapshot::Process(reason.to_string())),
            );
        }
    }

    /// Records the `pause` of a snapshot, and recalls a guest that pauses too much.
    fn count(&self, core: &mut Core, deputy: &Deputy, pause: Duration, bytes: usize) {
        let pid = deputy.pid;
        tracing::info!(
            "snapshot of process {pid}: {} KiB in {pause:.1?}",
            bytes >> 10
        );
        let is_slow = deputy
            .recovery()
            .with_pace(|pace| pace.record(Instant::now(), pause));
        if is_slow && !core.is_forced_apart(pid) && !self.services.is_locked {
            core.recall_home(pid, Reason::SlowSnapshots, true);
        }
    }

    /// Ends the threads and releases the files that only an earlier snapshot had.
    fn release_unneeded(&self, deputy: &Deputy) {
        let unneeded = deputy.recovery().take_unneeded();
        for tid in unneeded.threads {
            self.services.inbox.order(Order::EndThread { tid });
        }
        for file in unneeded.files {
            self.services.mapped.unmap(deputy.pid, file);
        }
    }
}

impl Feature for Snapshots {
    fn hear(&mut self, _: &mut Core, event: &Event) {
        match event {
            Event::Placed { deputy, start } => deputy
                .recovery()
                .begin(start, self.services.takes_snapshots_on(&deputy.host)),
            Event::Signalled { deputy, signal } => deputy.recovery().keep_signal(signal.clone()),
            // The call may be waiting for a snapshot.
            Event::Interrupted { deputy } if self.services.survives => deputy.recovery().wake(),
            Event::Resumed {
                deputy,
                reason,
                was_snapshot: true,
            } if self.services.takes_snapshots_on(&deputy.host) => {
                self.note_outcome(deputy, reason)
            }
            _ => {}
        }
    }

    fn forget(&mut self, _: Gone) {}

    fn poll(&mut self, core: &mut Core) -> Option<Instant> {
        let now = Instant::now();
        if self.next_check? <= now {
            self.next_check = Some(now + CHECK_INTERVAL);
            self.take_due(core, now);
        }
        self.next_check
    }
}

/// Whether images lack pages that earlier snapshots have.
fn is_partial(group: &[Returned]) -> bool {
    group
        .iter()
        .any(|returned| !returned.image.before.is_empty())
}

/// Replaces an image by its snapshot, with all pages. Returns `false` if that cannot be read.
fn load_whole(returned: &mut Returned) -> bool {
    let load = |snapshot: &Snapshot| snapshot.stored()?.load().ok();
    let loaded = returned.deputy.recovery().with_snapshot(load).flatten();
    loaded
        .map(|whole| (returned.image, returned.pages) = whole)
        .is_some()
}

/// Covers `deputy` by a snapshot, or notes why it has none. Returns whether it has one.
pub(crate) fn keep_snapshot(
    narrator: &Narrator,
    deputy: &Deputy,
    stored: Result<Stored, NoSnapshot>,
) -> bool {
    let why = match stored {
        Ok(stored) => {
            deputy.recovery().cover(Snapshot::Stored(Box::new(stored)));
            return true;
        }
        Err(why) => why,
    };
    let text = format!(
        "process {} would end with node {}: {why}",
        deputy.pid, deputy.host.name
    );
    let is_new = deputy.recovery().fail(&why.to_string());
    match why {
        NoSnapshot::Disk(_) if is_new => drop(user_message::write(deputy.pid, &text)),
        NoSnapshot::Process(_) if is_new => narrator.say(|| text),
        _ => {}
    }
    false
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
