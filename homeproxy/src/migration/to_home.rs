//! Migration to home: a deputy becomes its process again.
//!
//! 1. A process is recalled (`recall.rs`), and its image arrives.
//! 2. Its memory and state are restored through the stub.
//! 3. The windows are unmapped and the registers loaded. From then on it runs natively.
//!
//! Any failure before the registers are loaded leaves the deputy as it was, and its host resumes
//! the body.

pub(crate) mod image_receiver;
pub(crate) mod postcopy;
pub(crate) mod postcopy_phase;
pub(crate) mod precopy;
pub(crate) mod precopy_phase;
pub(crate) mod recall;

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use image::page_runs;
use image::postcopy::fault_handler::Filler;
use image::precopy::Came;
use image::process_state::resend_signals::resend;
use image::process_state::shared_memory;
use image::restore::at_home::{self, Returning};
use image::restore::pages::Pages;
use image::restore::remove_window;
use image::{Image, ImageError};
use protocol::messages::control::ToHost;
use reasons::Reason;
use sys::ptrace::{self, options};
use sys::seccomp;
use sys::thread::{RankedGuard, lock};
use sys::userfault::Userfault;
use sys::window::Slot;

use crate::placement::bound::Bound;
use crate::process::captured::Contents;
use crate::process::deputy::DeputyThread;
use crate::process::inbox::{Order, Returned};
use crate::process::phases::{PostcopyIn, Purpose, Recall};
use crate::process::table::Phase;
use crate::process::tracee::Signals;
use crate::recovery::snapshot::Snapshot;
use crate::tracer::detach;
use crate::tracer::resume::Resume;
use crate::tracer::{Result, Tracer, home_options};
use postcopy::{Arrival, Offer};

/// Longest wait for the first calls of a new deputy, which do not block.
const FIRST_CALLS_MAX: Duration = Duration::from_secs(2);
/// Longest time that a lane may hold a slot of a process whose image has arrived.
const LET_GO_MAX: Duration = Duration::from_secs(2);
/// Interval at which that is checked.
const LET_GO_LOOK: Duration = Duration::from_micros(50);

/// Where the memory of a process is that is restored.
#[derive(Clone, Copy)]
enum Memory<'a> {
    /// Sent by its host: the contents of the image's pages, and what was copied ahead.
    Sent(Pages<'a>, &'a Came),
    /// Still in the deputy.
    Kept,
}

impl Tracer {
    /// Handles the image of a recalled process: it resumes at home or on its next host, together
    /// with the processes that share its memory.
    pub(crate) fn image_arrived(&mut self, mut returned: Returned) -> Result<()> {
        let pid = returned.pid;
        let current = self.deputy_thread(pid);
        let is_asked = |recall: &Recall| recall.is_asked() && recall.number == returned.recall;
        if !current.is_some_and(|thread| Arc::ptr_eq(&thread.deputy, &returned.deputy))
            || !self.processes.recall(pid).is_some_and(is_asked)
        {
            // Fails if its lane is gone.
            let _ = returned.answer.send(Err(Reason::RecallOver));
            return Ok(());
        }
        self.processes.keep_amx(pid, &mut returned.image.settings);
        if let Err(error) = image::process_state::rlimits::follow_body(pid, &returned.image) {
            tracing::debug!("limit of CPU time of process {pid}: {error}");
        }
        let mut all = self.gather(returned)?;
        if all.iter().any(|returned| self.is_for_checkpoint(returned)) {
            return self.hold_for_checkpoint(all);
        }
        if all
            .first()
            .is_some_and(|of| self.job.takes_snapshots_on(&of.deputy.host))
        {
            all = self.store_images(all)?;
        }
        // The exit of a thread is reported on another connection than the image, and takes a moment.
        let delay = all.iter().find_map(|r| match () {
            () if self.has_other_threads(r) => Some(Reason::ThreadExiting),
            () if r.deputy.recovery.is_writing() => Some(Reason::Writing),
            () => None,
        });
        if let Some(why) = delay {
            return self.postpone(all, why);
        }
        if all.is_empty() {
            return Ok(());
        }
        let is_newborn = |tid: &i32| self.tracees.get(tid).is_some_and(|t| t.newborn);
        let has_newborn = |r: &Returned| self.processes.threads_of(r.pid).iter().any(is_newborn);
        if all.iter().any(has_newborn) {
            // Handle the birth first: before that the thread does not serve its slot.
            return self.retry(all);
        }
        let threads = all.iter().map(|r| self.image_threads(r.pid, &r.image));
        let threads: Vec<_> = match threads.collect::<Result<_, _>>() {
            Ok(threads) => threads,
            Err(error) => return self.refuse_all(all, refusal(&error)),
        };
        let slots: Option<Vec<_>> = threads.iter().map(|own| take_slots(own)).collect();
        let Some(mut slots) = slots else {
            // A lane that has just answered, or drops retained memory, is about to release the slot.
            return self.postpone(all, Reason::InCall);
        };
        let lacks_memory = |r: &Returned| {
            let recall = self.processes.recall(r.pid);
            !r.image.later.is_empty() && recall.is_none_or(|recall| recall.offer.is_none())
        };
        if all.iter().any(lacks_memory) {
            return self.refuse_all(all, Reason::MemoryInTransit);
        }
        let to = all
            .iter()
            .find_map(|r| self.processes.recall(r.pid)?.purpose.to.clone());
        // Other shared memory than paged objects has to be mapped at home in between.
        if let (Some(to), [only]) = (to, &all[..])
            && only.image.before.is_empty()
            // On one host the new body replaces the old one, which has the pages that follow.
            && (only.image.later.is_empty() || !only.deputy.is_at(&to))
            && self
                .job
                .mapped
                .shared
                .pass_on(&only.image, &only.deputy.host, &to)
        {
            let recall = self.processes.recall_mut(only.pid);
            if let Some(copy) = recall.and_then(|recall| recall.precopy.take()) {
                self.cancel_precopy_in(only.pid, copy);
            }
            return self.migrate_onward(all.remove(0), &to, &threads[0], slots.remove(0));
        }
        if !all
            .iter()
            .all(|returned| self.has_gathered_pages(&returned.image))
        {
            drop(slots);
            thread::sleep(LET_GO_LOOK);
            return self.retry(all);
        }
        self.migrate_by_home(all, &threads, slots)
    }

    /// Handles these images again in a moment, or refuses them because of `why` if they have waited for too long.
    fn postpone(&mut self, all: Vec<Returned>, why: Reason) -> Result<()> {
        if all.iter().all(|r| r.since.elapsed() > LET_GO_MAX) {
            return self.refuse_all(all, why);
        }
        thread::sleep(LET_GO_LOOK);
        self.retry(all)
    }

    /// Handles these images once more, after what else is due.
    fn retry(&self, all: Vec<Returned>) -> Result<()> {
        for returned in all {
            self.job.inbox.order(Order::Return(Box::new(returned)));
        }
        Ok(())
    }

    /// Refuses an image: the process stays on its host.
    pub(crate) fn refuse(&mut self, returned: Returned, reason: Reason) -> Result<()> {
        let remains = self.stay_on_host(returned.pid, &reason);
        // Fails if its lane is gone, and the body with it.
        let _ = returned.answer.send(Err(reason));
        remains
    }

    /// Refuses an image because of an error.
    pub(crate) fn refuse_for(&mut self, returned: Returned, error: ImageError) -> Result<()> {
        self.refuse(returned, refusal(&error))
    }

    /// Refuses all of these images.
    fn refuse_all(&mut self, all: Vec<Returned>, reason: Reason) -> Result<()> {
        let refuse = |returned| self.refuse(returned, reason.clone());
        all.into_iter().map(refuse).fold(Ok(()), Result::and)
    }

    /// Restores one process at home, or all that share memory: all of them or none.
    pub(crate) fn restore_all(
        &mut self,
        all: Vec<Returned>,
        threads: &[Vec<Arc<DeputyThread>>],
        mut slots: Vec<Vec<RankedGuard<'_, Slot>>>,
    ) -> Result<()> {
        let _settling = Arc::clone(&self.job.mapped.shared.settling);
        let images = all.iter().map(|returned| &returned.image);
        let host = &all[0].deputy.host;
        let at_home = |number| self.job.mapped.shared.file(host, number);
        let shared = match shared_memory::make(images, at_home) {
            Ok(shared) => shared,
            Err(error) => {
                let step = ImageError::step("make shared memory", all[0].pid);
                return self.refuse_all(all, refusal(&step(error)));
            }
        };
        let deputies = threads.iter().zip(&mut slots);
        let mut deputies: Vec<_> = deputies.map(|(own, slots)| returning(own, slots)).collect();
        let mut userfaults = Vec::new();
        for (returned, deputy) in all.iter().zip(&mut deputies) {
            let image = &returned.image;
            let stored = returned.snapshot.as_ref().and_then(Snapshot::stored);
            let read = stored.map(|stored| |at, into: &mut [u8]| stored.read(at, into));
            let pages = read
                .as_ref()
                .map_or(Pages::Bytes(&returned.pages), |read| Pages::Stored(read));
            let came = self.take_precopied(image);
            let memory = Memory::Sent(pages, &came);
            match self.prepare(image, memory, &shared.of(image), deputy) {
                Ok(userfault) => userfaults.push(userfault),
                Err(error) => {
                    let made = userfaults.len();
                    drop(userfaults);
                    for (returned, deputy) in all.iter().zip(&mut deputies).take(made) {
                        deputy.undo(&returned.image);
                    }
                    drop(deputies);
                    drop(slots);
                    return self.refuse_all(all, refusal(&error));
                }
            }
        }
        drop(shared);
        let entered: Vec<_> = all
            .iter()
            .zip(deputies)
            .zip(threads)
            .map(|((returned, deputy), own)| self.enter(&returned.image, deputy, own))
            .collect();
        drop(slots);
        // What is ours of their shared memory must be gone before the first of them resumes.
        for (returned, entered) in all.iter().zip(&entered) {
            if entered.is_ok() {
                self.job.mapped.shared.withdraw(returned.pid);
            }
        }
        let mut done = Ok(());
        for (((returned, entered), userfault), threads) in
            all.into_iter().zip(entered).zip(userfaults).zip(threads)
        {
            match entered {
                Ok(stops) => self.restored(&returned, threads, stops, userfault),
                Err(error) => done = done.and(self.refuse_for(returned, error)),
            }
        }
        done
    }

    /// Resumes a process whose memory and state are restored.
    fn restored(
        &mut self,
        returned: &Returned,
        threads: &[Arc<DeputyThread>],
        stops: Vec<i32>,
        userfault: Option<Userfault>,
    ) {
        let (pid, image) = (returned.pid, &returned.image);
        let patch = |(at, bytes): &(u64, Vec<u8>)| {
            sys::vm::write(pid, *at, bytes).ok() == Some(bytes.len())
        };
        if !returned.patches.iter().all(patch) {
            self.message(
                pid,
                &format!(
                    "process {pid} is lost: the result of its last call cannot be given to it"
                ),
            );
            ptrace::kill_if_alive(pid);
        }
        let recall = self.processes.recall_mut(pid);
        let offer = recall.and_then(|recall| recall.offer.take());
        let arrival = self.begin_postcopy_in(pid, image, userfault, offer);
        self.job.approaches.end(pid);
        // Answer before resuming the process: its body has to be gone before it makes children, or
        // to stay stopped.
        let _ = returned.answer.send(Ok(()));
        self.job.accounts.came_home(image);
        let old = &returned.deputy;
        self.job.journal.computed(old.host.node, image.spent);
        old.proc_files.continue_at_home(old.pidfd.as_fd());
        let traffic = old.traffic.totals().recurring();
        self.needs.left(pid, old.host.node, image.spent, traffic);
        let before_bytes = page_runs::bytes(&image.before);
        let bytes = image.page_bytes() + image.later_bytes() + before_bytes;
        self.resume_restored(pid, image, bytes, (threads, stops), arrival);
    }

    /// Begins the post-copy of a restored process, if its memory follows it.
    fn begin_postcopy_in(
        &mut self,
        pid: i32,
        image: &Image,
        userfault: Option<Userfault>,
        offer: Option<Arc<Offer>>,
    ) -> Option<Arc<Arrival>> {
        let filler = Filler::new(userfault?, image, pid);
        let inbox = Arc::clone(&self.job.inbox);
        let done = move |arrival, result| inbox.order(Order::Arrived { arrival, result });
        Some(postcopy::expect(pid, offer?, filler, done))
    }

    /// Turns the deputy of a restored process into a process at home, and resumes it.
    fn resume_restored(
        &mut self,
        pid: i32,
        image: &Image,
        page_bytes: u64,
        (threads, stops): (&[Arc<DeputyThread>], Vec<i32>),
        arrival: Option<Arc<Arrival>>,
    ) {
        let lacks_memory = arrival.is_some();
        let next = arrival.map(PostcopyIn::new).map(Phase::PostcopyIn);
        let next = next.unwrap_or(Phase::Home);
        let Some(recall) = self.processes.end_recall(pid, next, "it is restored") else {
            return;
        };
        for thread in threads {
            self.job.deputies.remove(thread.tid);
            if let Some(tracee) = self.tracees.get_mut(&thread.tid) {
                tracee.thread = None;
                (tracee.own_mask, tracee.program_mask) = (None, None);
                tracee.interrupt = None;
            }
        }
        if let Some(process) = self.processes.get_mut(pid) {
            process.left = threads.first().map(|thread| thread.deputy.host.number);
            if recall.purpose.binds {
                let bound = Bound::now(recall.purpose.reason.clone(), process.bound.as_ref());
                process.bound = Some(bound);
            }
        }
        self.check_bound_soon();
        self.job.mapped.release_of(pid);
        self.job.delegations.end_credit(pid);
        let joined = self.job.mapped.shared.joined(&image.shared);
        self.job.mapped.shared.runs_at_home(pid);
        // A recovery has a message of its own.
        if !threads.iter().any(|of| of.deputy.recovery.is_frozen()) {
            let forced = Some(&recall.purpose.reason).filter(|why| **why != Reason::Asked);
            self.job
                .announce_move(pid, node::api::job::HOME_NODE, forced);
        }
        self.job.journal.came_home(
            pid,
            &recall.purpose.reason.to_string(),
            page_bytes,
            recall.asked,
        );
        self.has_arrived(pid);
        if recall.purpose.to.is_none() {
            self.moved(pid);
        }
        let mut signals = recall.stops;
        signals.extend(stops);
        // ESRCH: killed meanwhile.
        let _ = resend(pid, &signals);
        let debuggers = &self.job.debuggers;
        let is_traced = recall.purpose.to.is_none() && debuggers.checks_leaks(pid);
        let is_to_trace = is_traced || detach::is_to_trace(image, debuggers);
        if is_to_trace && self.detach_restored(pid, image) {
            return;
        }
        let mut options = home_options(&self.job);
        if lacks_memory {
            options |= options::EXITKILL;
        }
        for thread in &image.threads {
            // ESRCH: killed meanwhile.
            let _ = ptrace::set_options(thread.tid, options);
            self.watch_calls(thread.tid);
            match joined.is_empty() {
                true => drop(self.resume_call(thread.tid, thread.unfinished)),
                false => self.await_guests(thread.tid, joined.clone(), thread.unfinished),
            }
        }
    }

    /// Returns whether the process can still be restored from the image that its host was to fetch:
    /// its body has never run. A call of the body may arrive before the message that it runs.
    pub(crate) fn has_image(&self, pid: i32) -> bool {
        self.deputy_thread(pid).is_some_and(|thread| {
            let begun = thread.deputy.has_begun.load(Ordering::SeqCst);
            lock(&thread.deputy.image).is_some() && !begun
        })
    }

    /// Returns whether a process is in transit to its host, as far as home can tell: the host may
    /// have made the body already, but that has made no call.
    pub(crate) fn has_not_begun(&self, pid: i32) -> bool {
        let thread = self.deputy_thread(pid);
        self.has_image(pid) && thread.is_some_and(|thread| thread.deputy.is_on_its_way())
    }

    /// Prepares the deputy of process `pid` for a restore from an image that home has. `reason` cancels its migration, and
    /// `why` is that of its return.
    pub(crate) fn recall_without_host(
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
            self.hold_signals_now(tid, &mut stops)?;
        }
        let recall = Recall {
            asked: Some(Instant::now()),
            stops,
            ..Recall::new(Purpose::new(why, None))
        };
        self.processes.enter(pid, Phase::Recalled(recall), reason);
        Ok(())
    }

    /// Has thread `tid` of a deputy block its signals, and waits for the first calls of a new one, which a signal could stop.
    fn hold_signals_now(&mut self, tid: i32, stops: &mut Vec<i32>) -> Result<()> {
        let (thread, since) = (self.job.deputies.thread(tid), Instant::now());
        loop {
            remove_window::stop_and_hold(tid, stops).map_err(std::io::Error::other)?;
            let is_busy = thread
                .as_ref()
                .is_some_and(|of| of.place.window.is_busy(of.slot_index));
            self.resume(tid, Resume::Run)?;
            if !is_busy || since.elapsed() > FIRST_CALLS_MAX {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Restores a process at home that was in transit to a host which cannot run it.
    pub(crate) fn bring_back(&mut self, pid: i32, reason: &Reason) -> Result<()> {
        let Some(thread) = self.deputy_thread(pid).cloned() else {
            return Ok(());
        };
        let Some(captured) = lock(&thread.deputy.image).take() else {
            return Ok(());
        };
        // The host need not retain anything for it.
        thread.deputy.host.tell(&ToHost::Kill { pid });
        Self::withdraw(&thread.deputy.host, &captured.image);
        tracing::warn!("process {pid} cannot run on its host: {reason}");
        self.recall_without_host(pid, reason, Reason::HostFailed(reason.cause()))?;
        let mut image = captured.image.clone();
        image
            .pending
            .append(&mut lock(&thread.deputy.early_signals));
        let image = &image;
        let (none_came, mut read) = (Came::default(), Vec::new());
        let threads = self.image_threads(pid, image);
        let made = threads.and_then(|threads| {
            let shared = self.gather_pages_now(image, &thread.deputy.host)?;
            let memory = match &captured.contents {
                Contents::Bytes(pages) => Memory::Sent(pages.into(), &none_came),
                Contents::Kept if shared.is_empty() => Memory::Kept,
                // Paged objects have replaced the shared memory that the deputy has kept.
                Contents::Kept => {
                    image::capture::pages(image, pid, &mut read)?;
                    Memory::Sent(Pages::Bytes(&read), &none_came)
                }
            };
            let slots = await_slots(&threads)?;
            let (stops, userfault) = self.restore(image, (memory, &shared), &threads, slots)?;
            let offer = threads.first().and_then(|t| t.deputy.kept.offer());
            let arrival = self.begin_postcopy_in(pid, image, userfault, offer);
            Ok((threads, stops, arrival))
        });
        match made {
            Ok((threads, stops, arrival)) => {
                let bytes = image.page_bytes();
                self.job.mapped.shared.withdraw(pid);
                self.resume_restored(pid, image, bytes, (&threads, stops), arrival);
                Ok(())
            }
            Err(error) => {
                self.lose(pid, &format!("is lost, since {reason}"), &error);
                Ok(())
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
        mut slots: Vec<RankedGuard<'_, Slot>>,
    ) -> Result<(Vec<i32>, Option<Userfault>), ImageError> {
        let mut deputy = returning(threads, &mut slots);
        let userfault = self.prepare(image, memory, shared, &mut deputy)?;
        Ok((self.enter(image, deputy, threads)?, userfault))
    }

    /// Restores memory and state of a process, with the memory that it shares. Returns what serves
    /// the faults of pages that come later. After an error it is a deputy as before.
    fn prepare(
        &mut self,
        image: &Image,
        memory: Memory<'_>,
        shared: &[Arc<File>],
        deputy: &mut Returning<'_>,
    ) -> Result<Option<Userfault>, ImageError> {
        let pid = image.pid;
        let userfault = match memory {
            Memory::Sent(pages, came) => {
                let device = self.job.arrivals.userfaults.as_ref();
                let mut files = self.image_files(image)?;
                files.extend_from_slice(shared);
                deputy.prepare(image, pages, &files, device, came)?
            }
            Memory::Kept => {
                deputy.reclaim(image)?;
                None
            }
        };
        if let Err(fault) = protocol::fault_injection::point("restore") {
            drop(userfault);
            deputy.undo(image);
            return Err(ImageError::step("make the process", pid)(fault));
        }
        if self.job.accounts.is_to_count(image) && !detach::is_to_trace(image, &self.job.debuggers)
        {
            match deputy.count(&seccomp::counting()) {
                Ok(()) => self.job.accounts.count(pid),
                Err(error) if error.has_ended() => return Err(error),
                Err(error) => {
                    tracing::warn!("CPU time of process {pid} elsewhere does not count: {error}")
                }
            }
        }
        Ok(userfault)
    }

    /// Loads the registers, which cannot be undone. The process is stopped afterwards. Returns
    /// signals to send again.
    fn enter(
        &mut self,
        image: &Image,
        mut deputy: Returning<'_>,
        threads: &[Arc<DeputyThread>],
    ) -> Result<Vec<i32>, ImageError> {
        let pid = image.pid;
        let stops = deputy
            .enter(image)
            .inspect_err(|error| self.lose(pid, "was lost in transit to home", error))?;
        for thread in threads {
            // Wakes a lane that waits for its slot.
            thread.is_over.store(true, Ordering::SeqCst);
        }
        Ok(stops)
    }

    /// Returns the deputy's threads in the order of the image, which is untrusted input.
    pub(crate) fn image_threads(
        &self,
        pid: i32,
        image: &Image,
    ) -> Result<Vec<Arc<DeputyThread>>, ImageError> {
        let known = |tid: i32| {
            let tracee = self.tracees.get(&tid).filter(|t| t.pid == pid)?;
            tracee.thread.clone()
        };
        let threads: Option<Vec<_>> = image.threads.iter().map(|t| known(t.tid)).collect();
        match threads {
            Some(threads) if threads.len() == self.processes.threads_of(pid).len() => Ok(threads),
            _ => Err(ImageError::Refused(
                "its threads are not those of the process".into(),
            )),
        }
    }

    /// Opens the mapped files of the image as they are at home.
    fn image_files(&self, image: &Image) -> Result<Vec<Arc<File>>, ImageError> {
        let find = |wanted: &image::process_state::mapped_files::FileIdentity| {
            let file = self.job.mapped.find(wanted);
            file.ok_or_else(|| ImageError::Stays {
                pid: image.pid,
                reason: Reason::MappedFileChanged(wanted.path.clone()),
            })
        };
        image.files.iter().map(find).collect()
    }
}

/// Returns the deputy's `threads` with their slots, for a restore.
pub(crate) fn returning<'a>(
    threads: &[Arc<DeputyThread>],
    slots: &'a mut [RankedGuard<'_, Slot>],
) -> Returning<'a> {
    let places = threads.first().map(|leader| lock(&leader.deputy.places));
    let places = places.iter().flat_map(|places| places.iter());
    Returning {
        windows: places.map(|place| place.address).collect(),
        threads: threads
            .iter()
            .zip(slots)
            .map(|(thread, slot)| at_home::DeputyThread {
                tid: thread.tid,
                place: thread.place.address,
                slot,
            })
            .collect(),
    }
}

/// Takes the slots of all threads; `None`: a lane holds one.
pub(crate) fn take_slots(threads: &[Arc<DeputyThread>]) -> Option<Vec<RankedGuard<'_, Slot>>> {
    let taken = threads.iter().map(|thread| thread.slot.try_lock());
    taken.collect()
}

/// As [`take_slots`], for a process that is lost otherwise. A lane may hold one for a moment, without a call of the body.
fn await_slots(threads: &[Arc<DeputyThread>]) -> Result<Vec<RankedGuard<'_, Slot>>, ImageError> {
    let since = Instant::now();
    while since.elapsed() < LET_GO_MAX {
        match take_slots(threads) {
            Some(slots) => return Ok(slots),
            None => thread::sleep(LET_GO_LOOK),
        }
    }
    Err(ImageError::Refused(Reason::InCall.to_string()))
}

/// Returns why processes stay on their host, after an `error` with one of them.
fn refusal(error: &ImageError) -> Reason {
    match error.has_ended() {
        true => Reason::GroupChanged,
        false => error.reason(),
    }
}
