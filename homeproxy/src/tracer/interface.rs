//! All that a [`Feature`](super::Feature) can see of the tracer, and do with it. No method hands out a thread's record, a phase,
//! or the job.

use std::sync::Arc;
use std::time::Instant;

use image::capture::StoppedThread;
use image::checkpoint::schema::Checkpoint;
use image::{Image, ImageError};
use node::api::job::Sharers;
use reasons::Reason;
use sys::invocation::Invocation;
use sys::thread::RankedGuard;
use sys::window::Mailbox;

use super::migration::bound::Bound;
use super::phases::Goal;
use super::table::Process;
use super::{HeldThread, Program, Result, Start, Tracer, WantedPages};
use crate::accounting::fact::Fact;
use crate::hosts::Host;
use crate::inbox::{Destination, Done, Movers, Returned, Seen};
use crate::process::deputy::{Deputy, DeputyThread};
use crate::process::parts::Parts;

/// The tracer as its features see it.
pub(crate) struct Core(pub(super) Tracer);

/// Processes. The answers for an unknown pid are `false`, `None` and nothing.
impl Core {
    /// Pid of the process that the shell has started.
    pub(crate) fn command(&self) -> i32 {
        self.0.command
    }

    /// Whether the command's program has started. Until then that process is mosexec.
    pub(crate) fn has_started(&self) -> bool {
        self.0.has_started
    }

    /// All processes, in no order.
    pub(crate) fn pids(&self) -> impl Iterator<Item = i32> {
        self.0.processes.pids()
    }

    pub(crate) fn has(&self, pid: i32) -> bool {
        self.0.processes.get(pid).is_some()
    }

    pub(crate) fn threads(&self, pid: i32) -> Vec<i32> {
        self.0.processes.threads_of(pid)
    }

    /// `None`: the process runs at home.
    pub(crate) fn deputy(&self, pid: i32) -> Option<&Arc<Deputy>> {
        self.0.deputy(pid)
    }

    /// All guests of `host`.
    pub(crate) fn guests_of(&self, host: &Arc<Host>) -> Vec<i32> {
        self.pids().filter(|pid| self.0.is_at(*pid, host)).collect()
    }

    /// Whether a signal has stopped the process.
    pub(crate) fn is_stopped(&self, pid: i32) -> bool {
        self.0.is_in_group_stop(pid)
    }

    /// Whether the process migrates, is being stopped for any reason, or waits for the files of its new program.
    pub(crate) fn is_busy(&self, pid: i32) -> bool {
        self.0.processes.get(pid).is_some_and(Process::is_busy)
            || self.0.readings.contains_key(&pid)
    }

    /// Whether any process is busy or in transit, or all are [kept at home](Self::keep_all_home).
    pub(crate) fn is_any_moving(&self) -> bool {
        self.0.is_moving()
    }

    /// Whether the process is a guest whose body has never run, so that home still has its image.
    pub(crate) fn has_image(&self, pid: i32) -> bool {
        self.0.has_image(pid)
    }

    /// Whether the process has one fd table or one working directory with another one.
    pub(crate) fn shares_tables(&self, pid: i32) -> bool {
        self.0.shares_tables(pid)
    }

    /// Whether a child is stopped whose birth has not been reported. It is adopted soon.
    pub(crate) fn has_unknown_child(&self) -> bool {
        !self.0.early.is_empty()
    }

    /// Describes all processes for a tool, by pid.
    pub(crate) fn list(&self) -> Vec<Seen> {
        self.0.seen()
    }

    /// Has the features [polled](super::Feature::poll) at `when` at the latest.
    pub(crate) fn wake_at(&mut self, when: Instant) {
        self.0.wake = Some(self.0.agenda.at(when, super::Step::Nothing));
    }
}

/// New programs.
impl Core {
    /// Starts a program. `prepare` is told its host, and returns its new invocation if any, and the first parts of its deputy.
    pub(crate) fn start(
        &mut self,
        program: Program,
        start: Start,
        prepare: impl FnOnce(Option<&Host>) -> (Option<Invocation>, Parts),
    ) {
        self.0.attempt(program.pid, "start its program", |tracer| {
            tracer.start_program(program, start, prepare)
        });
    }

    /// Has the process of a program at home execute `file` instead, which stands for it while it runs on `node`. Then
    /// [start](Self::start) it.
    pub(crate) fn stand_in(
        &mut self,
        program: &Program,
        node: u32,
        file: &[u8],
        call: &Invocation,
    ) -> Result<(), Reason> {
        let ledger = &self.0.job.ledger;
        ledger.record(
            program.pid,
            Fact::Placed {
                node,
                page_bytes: 0,
            },
        );
        image::inject::execute(program.pid, file, call).map_err(|error| error.reason())?;
        ledger.record(program.pid, Fact::Running);
        Ok(())
    }

    /// Leaves a program stopped at home, until it is [started](Self::start).
    pub(crate) fn keep_waiting(&mut self, program: Program) -> Program {
        self.0
            .adopt_at_home(program.pid, program.caller.as_deref(), "its program waits");
        Program {
            caller: None,
            ..program
        }
    }

    /// Whether such a program has to start now: it has a signal, or is to be stopped for something.
    pub(crate) fn cannot_wait(&self, pid: i32) -> bool {
        self.0.curfew.is_some()
            || self.is_busy(pid)
            || crate::signals::pending::set::has_due_signal(pid, None)
    }

    /// Has `make` turn a program into the processes of a checkpoint, and resumes them with the signals that it returns for each.
    /// `make` lists the children that it has made: they and the program are killed if it returns `None`. Processes
    /// with registers that home lacks resume on `host`.
    pub(crate) fn replace_program(
        &mut self,
        program: Program,
        host: Option<&Arc<Host>>,
        make: impl FnOnce(&mut Vec<i32>) -> Option<(Checkpoint, Vec<Vec<i32>>)>,
    ) {
        self.0.replace_program(program.pid, host, make);
    }
}

/// Migration.
impl Core {
    /// Begins to migrate a process, and those that share its memory.
    pub(crate) fn migrate(&mut self, pid: i32, to: &Destination) -> Result<(), Reason> {
        self.0.start_move(pid, to)
    }

    /// Begins to migrate a process. `sharers`: what becomes of those that share its memory, unless the job has a rule for that.
    pub(crate) fn migrate_with(
        &mut self,
        pid: i32,
        sharers: Sharers,
        to: &Destination,
    ) -> Result<(), Reason> {
        self.deputy(pid)
            .map_or(Ok(()), |deputy| deputy.clock.check())?;
        self.0.start_move_with(pid, sharers, to)
    }

    /// As [`migrate_with`](Self::migrate_with); `done` receives the outcome.
    pub(crate) fn request_move(&mut self, who: Movers, to: &Destination, done: &Done) {
        self.0.move_asked(who, to, done);
    }

    /// Has `done` receive the outcome if the process is being stopped to leave home.
    pub(crate) fn follow_departure(&mut self, pid: i32, done: &Done) {
        let is_leaving = self
            .0
            .processes
            .stopping(pid)
            .is_some_and(|stopping| stopping.host().is_some());
        if let Some(process) = self.0.processes.get_mut(pid).filter(|_| is_leaving) {
            process.movers.push(done.clone());
        }
    }

    /// Whether the process is a guest that neither moves nor is stopped.
    pub(crate) fn can_be_recalled(&self, pid: i32) -> bool {
        self.0.can_be_recalled(pid)
    }

    /// Recalls a guest home. `binds`: all its memory comes at once, and it stays for a while.
    pub(crate) fn recall_home(&mut self, pid: i32, reason: Reason, binds: bool) {
        self.0.recall_home(pid, reason, binds);
    }

    /// Recalls guest `pid` for the same purpose as the recalled guest `with`.
    pub(crate) fn recall_along(&mut self, pid: i32, with: i32) {
        self.0.recall_along(pid, with);
    }

    /// Returns the near host, if guest `pid` would have to pause at home because of its clock.
    pub(crate) fn home_for_clock(&self, pid: i32) -> Option<Destination> {
        self.0.home_for_clock(pid)
    }

    /// Why a guest could not run on home's processor, as far as that is known.
    pub(crate) fn why_stranded(&self, pid: i32) -> Option<Reason> {
        let by_registers = self.0.processes.get(pid)?.stranded.clone();
        by_registers.or_else(|| self.0.check_processor(pid, &Destination::Home).err())
    }

    /// The nodes whose processors cannot run the process, as far as that is known.
    pub(crate) fn unfit_nodes(&self, pid: i32) -> Vec<u32> {
        self.0.unfit_nodes(pid)
    }

    /// Why the process has last been bound to its home, and for how long.
    pub(crate) fn bound(&self, pid: i32) -> Option<&Bound> {
        self.0.processes.get(pid)?.bound.as_ref()
    }

    /// By how much the CLOCK_MONOTONIC of a process at home is ahead of home's.
    pub(crate) fn clock_lead(&self, pid: i32) -> Option<std::time::Duration> {
        self.0.clock_lead(pid)
    }

    /// Lets no process leave home, for this reason; `None` ends that.
    pub(crate) fn keep_all_home(&mut self, reason: Option<Reason>) {
        self.0.curfew = reason;
    }

    /// Keeps a process at home for this reason, and reports its [calls](super::Question::Call) once it resumes; `None` ends that.
    pub(crate) fn watch(&mut self, pid: i32, reason: Option<Reason>) {
        if let Some(process) = self.0.processes.get_mut(pid) {
            process.watched_for = reason;
        }
    }

    /// Resumes a thread at home.
    pub(crate) fn resume(&mut self, thread: HeldThread) {
        self.0.attempt(thread.tid, "resume it", |tracer| {
            tracer.resume_call(thread.tid, thread.rest)
        });
    }

    /// Resumes a thread of a watched process.
    pub(crate) fn resume_watched(&mut self, thread: HeldThread) {
        self.0.attempt(thread.tid, "resume it", |tracer| {
            tracer.resume_at_home(thread.tid, thread.rest)
        });
    }

    /// Keeps `signal` from the job's processes when it comes from outside, and reports it instead.
    pub(crate) fn reserve_signal(&mut self, signal: i32) {
        self.0.reserved_signal = Some(signal);
    }
}

/// Processes that share memory.
impl Core {
    /// Whether the user wants the process apart from its sharers, whatever that costs.
    pub(crate) fn is_forced_apart(&self, pid: i32) -> bool {
        self.0
            .processes
            .get(pid)
            .is_some_and(|process| process.split.is_forced)
    }

    /// Whether no trial may take the process from its sharers at present.
    pub(crate) fn is_tied(&self, pid: i32) -> bool {
        let until = self
            .0
            .processes
            .get(pid)
            .and_then(|process| process.split.tied_until);
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Lets no trial take the process from its sharers before `until`.
    pub(crate) fn tie(&mut self, pid: i32, until: Instant) {
        if let Some(process) = self.0.processes.get_mut(pid) {
            process.split.tied_until = Some(until);
        }
    }

    /// Begins to bring the paged objects of `image` home, and recalls their other users. Returns whether the pages are here.
    pub(crate) fn gather_pages(&mut self, image: &Image) -> bool {
        self.0.gather_pages(image)
    }
}

/// Holding a process at home.
impl Core {
    /// Why the process cannot be held.
    pub(crate) fn obstacle_to_hold(&self, pid: i32) -> Option<Reason> {
        self.0.obstacle_to_stop(pid)
    }

    /// Begins to stop all threads of a process at home that is not busy. They stay stopped until they are released.
    pub(crate) fn hold(&mut self, pid: i32) {
        if self
            .0
            .processes
            .get(pid)
            .is_some_and(|process| !process.is_busy() && !process.is_away())
        {
            self.0.stop_all(pid, Goal::Hold);
        }
    }

    pub(crate) fn is_being_held(&self, pid: i32) -> bool {
        self.0.is_being_held(pid)
    }

    /// The threads of a process that is being held, the leader first, as soon as all of them are stopped.
    pub(crate) fn held_threads(&self, pid: i32) -> Option<Vec<StoppedThread>> {
        let stopping = self
            .0
            .processes
            .stopping(pid)
            .filter(|_| self.is_being_held(pid) && self.0.is_stopped(pid))?;
        Some(stopping.threads(pid, &self.threads(pid)))
    }

    pub(crate) fn release(&mut self, pid: i32, reason: &Reason) {
        if self.is_being_held(pid) {
            self.0.cancel_stop(pid, reason);
        }
    }
}

/// Images of guests.
impl Core {
    /// Recalls a guest that stays on its host, for an image of at most so many bytes. Returns `false` if it is recalled already.
    pub(crate) fn begin_snapshot(&mut self, pid: i32, bytes_max: u64) -> bool {
        self.0.begin_snapshot(pid, bytes_max)
    }

    /// When that began, unless the guest has to leave by now.
    pub(crate) fn snapshot_began(&self, pid: i32) -> Option<Instant> {
        self.0.processes.recall(pid)?.snapshot
    }

    pub(crate) fn ask_for_image(&mut self, pid: i32, pages: WantedPages) {
        self.0.ask_for_image(pid, pages);
    }

    /// Lets a group continue from its images, at home or on its next host.
    pub(crate) fn resume_images(&mut self, all: Vec<Returned>) {
        self.0.resume_images(all);
    }

    /// Asks about these images again in a moment, or refuses them because of `why` if they have waited for too long.
    pub(crate) fn postpone_images(&mut self, all: Vec<Returned>, why: Reason) {
        self.0.postpone(all, why);
    }

    /// Resumes the guest of an image that was a snapshot. One that has to leave its host by now is recalled again, for its pages.
    pub(crate) fn refuse_image(&mut self, returned: Returned) {
        self.0.refuse_image(returned);
    }

    /// Keeps the guest of an image stopped on its host.
    pub(crate) fn hold_image(&mut self, returned: Returned) {
        if let Some(recall) = self.0.processes.recall_mut(returned.pid) {
            recall.returned = Some(Box::new(returned));
        }
    }

    pub(crate) fn held_image(&self, pid: i32) -> Option<&Returned> {
        self.0.processes.recall(pid)?.returned.as_deref()
    }

    /// [Refuses](Self::refuse_image) the held image of a guest.
    pub(crate) fn release_image(&mut self, pid: i32) {
        if let Some(returned) = self
            .0
            .processes
            .recall_mut(pid)
            .and_then(|recall| recall.returned.take())
        {
            self.refuse_image(*returned);
        }
    }

    /// The deputy's threads in the order of an image, if they are exactly those of the image.
    pub(crate) fn image_threads(
        &self,
        returned: &Returned,
    ) -> Result<Vec<Arc<DeputyThread>>, ImageError> {
        self.0.image_threads(returned.pid, &returned.image)
    }

    /// Whether the deputy still has threads whose bodies have ended.
    pub(crate) fn has_other_threads(&self, returned: &Returned) -> bool {
        self.0.has_other_threads(returned)
    }
}

/// Guests without a body.
impl Core {
    /// Ends a thread of a deputy.
    pub(crate) fn end_thread(&mut self, tid: i32) {
        self.0.end_thread(tid);
    }

    /// Accounts for a body that has ended. Its deputy ends with `wait_status`, or else on [`Order::End`](crate::inbox::Order::End).
    pub(crate) fn end_guest(&mut self, pid: i32, wait_status: Option<i32>) {
        self.0.body_ended(pid, wait_status);
    }

    /// Stops a guest as the default action of `signal` does, without asking its host.
    pub(crate) fn stop_guest(&mut self, pid: i32, signal: i32) {
        self.0
            .attempt(pid, "stop it", |tracer| tracer.stop_unasked(pid, signal));
    }

    /// Restores a guest at home if it [has its image](Self::has_image). Otherwise kills it, and tells its user.
    pub(crate) fn fail_guest(&mut self, pid: i32, reason: &Reason) {
        self.0
            .attempt(pid, "take it back", |tracer| tracer.cannot(pid, reason));
    }

    /// Restores a guest at home whose body has never run.
    pub(crate) fn bring_back(&mut self, pid: i32, reason: &Reason) {
        self.0
            .attempt(pid, "take it back", |tracer| tracer.bring_back(pid, reason));
    }

    /// Kills a guest of whose body no report is to be expected.
    pub(crate) fn kill_guest(&mut self, pid: i32) {
        self.0.body_is_over(pid);
        self.0.job.mapped.release_of(pid);
        sys::ptrace::kill_if_alive(pid);
    }

    /// Defers the signals of `deputy`, interrupts its calls, and ends all its threads but `tids`. Once that is done, returns those.
    pub(crate) fn quiesce(
        &mut self,
        deputy: &Arc<Deputy>,
        tids: &[i32],
    ) -> Option<Vec<Arc<DeputyThread>>> {
        self.0.quiesce(deputy, tids)
    }

    /// Cancels what is being done with a quiet deputy, so that it can be [restored](Self::restore) because of `loss`.
    pub(crate) fn take_back(&mut self, pid: i32, loss: &Reason) -> Result<()> {
        self.0.recall_without_host(pid, loss, loss.clone())
    }

    /// Restores a group at home from images that home has kept. The outcome goes to the `answer` of each.
    pub(crate) fn restore(
        &mut self,
        mut all: Vec<Returned>,
        threads: &[Vec<Arc<DeputyThread>>],
        mailboxes: Vec<Vec<RankedGuard<'_, Mailbox>>>,
    ) {
        for returned in &mut all {
            self.0
                .processes
                .keep_amx(returned.pid, &mut returned.image.settings);
        }
        self.0.restore_all(all, threads, mailboxes);
    }
}
