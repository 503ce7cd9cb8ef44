//! Migration to home: a deputy becomes its process again.
//!
//! 1. A process is recalled ([`recall`](super::recall)), and its image arrives.
//! 2. Its memory and state are restored through the stub.
//! 3. The windows are unmapped and the registers loaded. From then on it runs natively.
//!
//! Any failure before the registers are loaded leaves the deputy as it was, and its host resumes
//! the body.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use image::page_runs;
use image::postcopy::fault_handler::Filler;
use image::precopy::Came;
use image::process_state::resend_signals::resend;
use image::process_state::shared_memory;
use image::restore::at_home::Returning;
use image::restore::pages::Pages;
use image::{Image, ImageError};
use reasons::Reason;
use sys::ptrace::{self, options};
use sys::seccomp;
use sys::thread::RankedGuard;
use sys::userfault::Userfault;
use sys::window::Mailbox;

use crate::accounting::counting_filter::has_no_new_privs;
use crate::accounting::fact::Fact;
use crate::inbox::{Order, Returned};
use crate::migration::to_home::postcopy::{self, Arrival, Offer};
use crate::process::deputy::{DeputyThread, returning, take_mailboxes};
use crate::tracer::detach;
use crate::tracer::migration::bound::Bound;
use crate::tracer::phases::{PostcopyIn, Purpose, Recall};
use crate::tracer::table::Phase;
use crate::tracer::{Event, HOME_OPTIONS, HeldThread, Question, Result, Step, Tracer};
use crate::user_message;

/// Longest time that a lane may hold a mailbox of a process whose image has arrived.
pub(super) const LET_GO_MAX: Duration = Duration::from_secs(2);
/// Interval at which that is checked.
pub(super) const LET_GO_INTERVAL: Duration = Duration::from_micros(50);
/// Interval at which an image is offered to a deputy that is stopped.
const STOPPED_INTERVAL: Duration = Duration::from_millis(100);

/// Where the memory of a process is that is restored.
#[derive(Clone, Copy)]
pub(super) enum Memory<'a> {
    /// Sent by its host: the contents of the image's pages, and what was copied ahead.
    Sent(Pages<'a>, &'a Came),
    /// Still in the deputy.
    Kept,
}

impl Tracer {
    /// Handles the image of a recalled process. The features decide about it, with those of the processes that share its memory.
    pub(in crate::tracer) fn image_arrived(&mut self, mut returned: Returned) {
        let pid = returned.pid;
        let current = self.deputy_thread(pid);
        let is_asked = |recall: &Recall| recall.is_asked() && recall.number == returned.recall;
        if !current.is_some_and(|thread| Arc::ptr_eq(&thread.deputy, &returned.deputy))
            || !self.processes.recall(pid).is_some_and(is_asked)
        {
            // Fails if its lane is gone.
            let _ = returned.answer.send(Err(Reason::RecallOver));
            return;
        }
        if self.is_in_group_stop(pid) {
            // Its user has stopped it while its host was silent, and a stopped deputy makes no calls.
            returned.since = Instant::now();
            return self.retry_after(STOPPED_INTERVAL, vec![returned]);
        }
        self.processes.keep_amx(pid, &mut returned.image.settings);
        let followed = image::process_state::rlimits::follow_body(pid, &returned.image);
        self.check(pid, "keep its limit of CPU time", followed);
        let all = self.gather(returned);
        if !all.is_empty() {
            self.ask(Question::Images(all));
        }
    }

    /// Whether the deputy still has threads whose bodies have ended.
    pub(in crate::tracer) fn has_other_threads(&self, returned: &Returned) -> bool {
        self.processes.threads_of(returned.pid).len() > returned.image.threads.len()
    }

    /// Resumes a group from its images, at home or on its next host.
    pub(in crate::tracer) fn resume_images(&mut self, mut all: Vec<Returned>) {
        for returned in &all {
            if let Some(recall) = self.processes.recall_mut(returned.pid) {
                recall.leave_instead(Purpose::new(Reason::SomeSharerLeaves, None));
            }
        }
        // The exit of a thread is reported on another connection than the image, and takes a moment.
        if all.iter().any(|returned| self.has_other_threads(returned)) {
            return self.postpone(all, Reason::ThreadExiting);
        }
        let is_newborn = |tid: &i32| self.tracees.get(tid).is_some_and(|t| t.newborn);
        let has_newborn = |r: &Returned| self.processes.threads_of(r.pid).iter().any(is_newborn);
        if all.iter().any(has_newborn) {
            // Handle the birth first: before that the thread does not serve its mailbox.
            return self.retry(all);
        }
        let threads = all.iter().map(|r| self.image_threads(r.pid, &r.image));
        let threads: Vec<_> = match threads.collect::<Result<_, _>>() {
            Ok(threads) => threads,
            Err(error) => return self.refuse_all(all, &refusal(&error)),
        };
        let mailboxes: Option<Vec<_>> = threads.iter().map(|own| take_mailboxes(own)).collect();
        let Some(mut mailboxes) = mailboxes else {
            // A lane that has just answered, or drops retained memory, is about to release the mailbox.
            return self.postpone(all, Reason::InCall);
        };
        let lacks_memory = |r: &Returned| {
            let recall = self.processes.recall(r.pid);
            !r.image.later.is_empty() && recall.is_none_or(|recall| recall.offer.is_none())
        };
        if all.iter().any(lacks_memory) {
            return self.refuse_all(all, &Reason::MemoryInTransit);
        }
        let to = all
            .iter()
            .find_map(|r| self.processes.recall(r.pid)?.purpose.to.clone());
        // Other shared memory than paged objects has to be mapped at home in between.
        if let (Some(to), [only]) = (to.clone(), &all[..])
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
            return self.migrate_onward(all.remove(0), &to, &threads[0], mailboxes.remove(0));
        }
        // With such a clock they could not leave home again.
        if to.is_some()
            && let Err(why) = all
                .iter()
                .try_for_each(|returned| returned.deputy.clock.check())
        {
            return self.refuse_all(all, &why);
        }
        if all
            .iter()
            .any(|returned| !self.gather_pages(&returned.image))
        {
            return self.retry(all);
        }
        self.migrate_by_home(all, &threads, mailboxes)
    }

    /// Handles these images again in a moment, or refuses them because of `why` if they have waited for too long.
    pub(in crate::tracer) fn postpone(&mut self, all: Vec<Returned>, why: Reason) {
        match all.iter().all(|r| r.since.elapsed() > LET_GO_MAX) {
            true => self.refuse_all(all, &why),
            false => self.retry(all),
        }
    }

    /// Handles these images again in a moment.
    fn retry(&mut self, all: Vec<Returned>) {
        self.retry_after(LET_GO_INTERVAL, all);
    }

    fn retry_after(&mut self, pause: Duration, all: Vec<Returned>) {
        let first = all.first().map_or(0, |returned| returned.pid);
        let again = Step::of(first, |tracer| {
            all.into_iter()
                .for_each(|returned| tracer.image_arrived(returned));
            Ok(())
        });
        self.agenda.surely_at(Instant::now() + pause, again);
    }

    /// Refuses an image: the process stays on its host.
    pub(in crate::tracer) fn refuse(&mut self, returned: Returned, reason: Reason) {
        self.stay_on_host(returned.pid, &reason);
        // Fails if its lane is gone, and the body with it.
        let _ = returned.answer.send(Err(reason));
    }

    /// Refuses an image because of an error.
    pub(in crate::tracer) fn refuse_for(&mut self, returned: Returned, error: &ImageError) {
        self.refuse(returned, refusal(error));
    }

    /// Refuses all of these images.
    pub(super) fn refuse_all(&mut self, all: Vec<Returned>, reason: &Reason) {
        for returned in all {
            self.refuse(returned, reason.clone());
        }
    }

    /// Restores one process at home, or all that share memory: all of them or none.
    pub(in crate::tracer) fn restore_all(
        &mut self,
        all: Vec<Returned>,
        threads: &[Vec<Arc<DeputyThread>>],
        mut mailboxes: Vec<Vec<RankedGuard<'_, Mailbox>>>,
    ) {
        let _settling = Arc::clone(&self.job.mapped.shared.settling);
        let images = all.iter().map(|returned| &returned.image);
        let host = &all[0].deputy.host;
        let at_home = |number| self.job.mapped.shared.file(host, number);
        let shared = match shared_memory::make(images, at_home) {
            Ok(shared) => shared,
            Err(error) => {
                let step = ImageError::step("make shared memory", all[0].pid);
                return self.refuse_all(all, &refusal(&step(error)));
            }
        };
        let deputies = threads.iter().zip(&mut mailboxes);
        let mut deputies: Vec<_> = deputies
            .map(|(own, mailboxes)| returning(own, mailboxes))
            .collect();
        let mut userfaults = Vec::new();
        for (returned, deputy) in all.iter().zip(&mut deputies) {
            let image = &returned.image;
            let pages = match &returned.stored {
                Some(read) => Pages::Stored(read),
                None => Pages::Bytes(&returned.pages),
            };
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
                    drop(mailboxes);
                    return self.refuse_all(all, &refusal(&error));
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
        drop(mailboxes);
        // What is ours of their shared memory must be gone before the first of them resumes.
        for (returned, entered) in all.iter().zip(&entered) {
            if entered.is_ok() {
                self.job.mapped.shared.withdraw(returned.pid);
            }
        }

        for (((returned, entered), userfault), threads) in
            all.into_iter().zip(entered).zip(userfaults).zip(threads)
        {
            match entered {
                Ok(stops) => self.restored(&returned, threads, stops, userfault),
                Err(error) => self.refuse_for(returned, &error),
            }
        }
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
            let text =
                format!("process {pid} is lost: the result of its last call cannot be given to it");
            user_message::kill_because(pid, &text);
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
        self.job.ledger.record(
            pid,
            Fact::Computed {
                node: old.host.node,
                used: image.spent,
            },
        );
        self.tell(Event::Left {
            deputy: Arc::clone(old),
            spent: image.spent,
        });
        let before_bytes = page_runs::bytes(&image.before);
        let bytes = image.page_bytes() + image.later_bytes() + before_bytes;
        self.resume_restored(pid, image, bytes, (threads, stops), arrival);
    }

    /// Begins the post-copy of a restored process, if its memory follows it.
    pub(super) fn begin_postcopy_in(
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
    pub(super) fn resume_restored(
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
        let Some(deputy) = threads.first().map(|thread| &thread.deputy) else {
            return;
        };
        deputy.parts.apply_at_home(deputy);
        let from = Arc::clone(&deputy.host);
        for thread in threads {
            self.job.deputies.remove(thread.tid);
            if let Some(tracee) = self.tracees.get_mut(&thread.tid) {
                tracee.thread = None;
                (tracee.own_mask, tracee.program_mask) = (None, None);
                tracee.interrupt = None;
            }
        }
        if let Some(process) = self.processes.get_mut(pid) {
            process.left = Some(from.number);
            if recall.purpose.binds {
                let took = recall.asked.map(|at| at.elapsed()).unwrap_or_default();
                let bound = Bound::now(recall.purpose.reason.clone(), took, process.bound.as_ref());
                process.bound = Some(bound);
            }
        }
        if let why @ Reason::HostLimit(_) = &recall.purpose.reason
            && from.is_new_limit(why)
        {
            self.job.narrator.warn(&format!(
                "process {pid} has left node {} and continues at home: {why}",
                from.name
            ));
        }
        let is_recovered = from.is_lost() || matches!(recall.purpose.reason, Reason::BodyLost(..));
        self.tell(Event::CameHome {
            pid,
            from,
            is_bound: recall.purpose.binds,
        });
        self.job.mapped.release_of(pid);
        self.job.delegations.end_credit(pid);
        let joined = self.job.mapped.shared.joined(&image.shared);
        self.job.mapped.shared.runs_at_home(pid);
        // A recovery has a message of its own.
        if !is_recovered {
            let forced = Some(&recall.purpose.reason).filter(|why| **why != Reason::Asked);
            self.job
                .announce_move(pid, node::api::job::HOME_NODE, forced);
        }
        let chosen = self.job.narrator.reason(pid).map(Reason::Chosen);
        let chosen = chosen.filter(|_| recall.purpose.reason == Reason::Asked);
        self.job.ledger.record(
            pid,
            Fact::CameHome {
                reason: chosen.as_ref().unwrap_or(&recall.purpose.reason),
                page_bytes,
                since: recall.asked,
            },
        );
        self.reset_attempts(pid);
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
        let mut options = HOME_OPTIONS;
        if lacks_memory {
            options |= options::EXITKILL;
        }
        for thread in &image.threads {
            self.check(
                thread.tid,
                "trace it",
                ptrace::set_options(thread.tid, options),
            );
            self.watch_calls(thread.tid);
        }
        let held = image.threads.iter().map(|thread| HeldThread {
            tid: thread.tid,
            rest: thread.unfinished,
        });
        self.resume_with_clock(pid, deputy.clock.pause(), held.collect(), joined);
    }

    /// Restores memory and state of a process, with the memory that it shares. Returns what serves
    /// the faults of pages that come later. After an error it is a deputy as before.
    pub(super) fn prepare(
        &mut self,
        image: &Image,
        memory: Memory<'_>,
        shared: &[Arc<File>],
        deputy: &mut Returning<'_>,
    ) -> Result<Option<Userfault>, ImageError> {
        let pid = image.pid;
        deputy.show_peak(image);
        let userfault = match memory {
            Memory::Sent(pages, came) => {
                let device = self.job.arrivals.userfaults.as_ref();
                let mut files = self.image_files(image)?;
                files.extend_from_slice(shared);
                let userfault = deputy.prepare(image, pages, &files, device, came)?;
                if let Err(fault) = protocol::fault_injection::point("restore") {
                    drop(userfault);
                    deputy.undo(image);
                    return Err(ImageError::step("make the process", pid)(fault));
                }
                userfault
            }
            Memory::Kept => {
                deputy.reclaim(image)?;
                None
            }
        };
        if self.job.accounts.is_to_count(image) && !detach::is_to_trace(image, &self.job.debuggers)
        {
            let had_no_new_privs = has_no_new_privs(&sys::proc_text::status(pid));
            match deputy.count(&seccomp::counting()) {
                Ok(()) => self.job.accounts.count(pid, had_no_new_privs),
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
    pub(super) fn enter(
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
            // Wakes a lane that waits for its mailbox.
            thread.is_over.store(true, Ordering::SeqCst);
        }
        Ok(stops)
    }

    /// Returns the deputy's threads in the order of the image, which is untrusted input.
    pub(in crate::tracer) fn image_threads(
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

/// Returns why processes stay on their host, after an `error` with one of them.
fn refusal(error: &ImageError) -> Reason {
    match error.has_ended() {
        true => Reason::GroupChanged,
        false => error.reason(),
    }
}
