//! The tracer: the one thread at home that traces all processes of the job.
//!
//! A process at home is seized and otherwise left alone: it stops at births, execs and signals, and
//! resumes. A deputy's signals are passed on to its body; what the body does with them comes back
//! as an order.

mod clone;
mod command_exit;
pub(crate) mod core_file;
pub(crate) mod cut_calls;
pub(crate) mod debuggers;
mod deputy_exit;
pub(crate) mod detach;
pub(crate) mod exec;
mod host_messages;
mod orders;
pub(crate) mod orphans;
pub(crate) mod resume;
pub(crate) mod shared_tables;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Context;
use cluster::random::Random;
use image::ImageError;
use image::interrupted_calls::resume::Shortenings;
use image::interrupted_calls::{self, Unfinished, wait_start};
use node::api::job::HOME_NODE;
use protocol::messages::control::ToHost;
use reasons::Reason;
use sys::errno::{ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTNOINTR, RESTARTS};
use sys::ptrace::{self, Change, Stop, options};
use sys::stub;
use sys::thread::lock;

use crate::checkpoint::origin::Origin;
use crate::checkpoint::reopen::Restarted;
use crate::checkpoint::saving::state::Saving;
use crate::job::Job;
use crate::migration::to_host::beginning::state::Beginning;
use crate::parallelism::Parallelism;
use crate::placement::placer::Placer;
use crate::placement::program_usage::Needs;
use crate::process::deputy::DeputyThread;
use crate::process::table::Processes;
use crate::process::tracee::{Held, PassingStop, Tracee};
use crate::recovery::evacuation::state::Evacuation;
use crate::recovery::host_loss::state::Loss;
use crate::recovery::reruns::Reruns;
use crate::shared_memory::attachers::state::Attachers;
use crate::user_message;
use resume::Resume;

const HOME_OPTIONS: i32 = options::NEWBORN | options::EXEC | options::SECCOMP;

/// The tracer of one job.
pub(crate) struct Tracer {
    pub(crate) job: Arc<Job>,
    /// Traced threads, by id.
    pub(crate) tracees: HashMap<i32, Tracee>,
    pub(crate) processes: Processes,
    /// Id of the process that the shell has started.
    pub(crate) command: i32,
    /// Whether the command has ended on a host, or that host has nothing more to report.
    pub(crate) command_over: bool,
    /// The command, stopped at its end while its host is asked for its statistics.
    pub(crate) held: Option<Held>,
    /// Newborn threads that have stopped before the event of their parent, which says whose they
    /// are, and since when.
    pub(crate) early: HashMap<i32, Instant>,
    /// Deputies whose parents have ended before their own bodies were there, and since when.
    pub(crate) bodiless: HashMap<i32, Instant>,
    /// CPU time and memory that its programs have used.
    pub(crate) needs: Needs,
    /// Gives processes their slots; `None`: they start where their job or their parent runs.
    pub(crate) placer: Option<Placer>,
    /// `None`: the job does not have `--jobs`.
    parallelism: Option<Parallelism>,
    /// Interrupted calls that threads make again with a shorter timeout.
    pub(crate) shortenings: Shortenings,
    /// Interval at which all processes migrate, and the next time.
    pub(crate) shuffle: Option<(Duration, Instant)>,
    /// Picks the nodes for that.
    pub(crate) random: Random,
    /// Checkpoint that the command resumes from, until it has executed its program.
    pub(crate) restart: Option<Box<Restarted>>,
    /// The checkpoint that is being taken.
    pub(crate) saving: Option<Saving>,
    /// What mosexec was started with.
    pub(crate) origin: Origin,
    /// Whether a program has been placed on a node.
    pub(crate) has_placed: bool,
    /// Programs that begin at home and then migrate, by pid.
    pub(crate) beginnings: HashMap<i32, Beginning>,
    /// Threads at home that wait until guests are.
    pub(crate) attachers: Attachers,
    /// Hosts that are about to end.
    pub(crate) evacuations: Vec<Evacuation>,
    /// Hosts that are lost, and have guests left.
    pub(crate) losses: Vec<Loss>,
    /// Programs that start again after the loss of their host.
    pub(crate) reruns: Reruns,
    /// The node of the job: the one of its setup, until that is replaced.
    pub(crate) node: u32,
    /// Under `--survive`: the nodes that it has lost.
    pub(crate) lost_nodes: BTreeSet<u32>,
    /// When the guests are next checked for snapshots that are due; `None`: the job takes none.
    pub(crate) snapshots_until: Option<Instant>,
    /// When the processes that have come home for a call are next checked.
    pub(crate) bound_until: Option<Instant>,
    /// When the processes that run apart were last looked at; `None`: there are none.
    pub(crate) apart_look: Option<Instant>,
}

pub(crate) type Result<T, E = std::io::Error> = std::result::Result<T, E>;

impl Tracer {
    /// Seizes the process that will become the command, or resume from `restart`.
    pub(crate) fn attach(job: &Arc<Job>, restart: Option<Restarted>) -> anyhow::Result<Tracer> {
        let setup = &job.setup;
        let options = home_options(job);
        ptrace::seize(setup.target, options).with_context(|| {
            format!(
                "trace process {} (where kernel.yama.ptrace_scope is 2 or 3, only root may; \
                 a debugger or strace on mosexec is in the way)",
                setup.target
            )
        })?;
        let mut tracer = Tracer {
            job: Arc::clone(job),
            tracees: HashMap::new(),
            processes: Processes::default(),
            command: setup.target,
            command_over: false,
            held: None,
            early: HashMap::new(),
            bodiless: HashMap::new(),
            needs: Needs::new(setup.cluster.is_some()),
            placer: Placer::of(job),
            parallelism: Parallelism::of(setup, job.cache.as_deref(), &job.inbox),
            shortenings: Shortenings::new(|_| true),
            shuffle: setup.shuffle_ms.map(|ms| {
                let interval = Duration::from_millis(ms);
                (interval, Instant::now() + interval)
            }),
            random: Random::new(setup.seed),
            origin: Origin::of(setup, restart.as_ref().map(|of| &of.checkpoint)),
            restart: restart.map(Box::new),
            saving: None,
            has_placed: false,
            beginnings: HashMap::new(),
            attachers: Attachers::default(),
            evacuations: Vec::new(),
            losses: Vec::new(),
            reruns: Reruns::default(),
            node: setup.node,
            lost_nodes: BTreeSet::new(),
            snapshots_until: setup.survive.then(Instant::now),
            apart_look: None,
            bound_until: None,
        };
        if setup.shuffle_ms.is_some() {
            tracing::info!("shuffled with --seed {}", setup.seed);
        }
        tracer.adopt(setup.target, setup.target, None);
        job.journal.born(setup.target, None, HOME_NODE);
        Ok(tracer)
    }

    /// Removes a thread that is not traced any more.
    pub(crate) fn forget(&mut self, tid: i32) {
        let tracee = self.tracees.remove(&tid);
        let pid = tracee.as_ref().map_or(tid, |tracee| tracee.pid);
        self.processes.detach_thread(pid, tid);
        self.parallelism
            .iter_mut()
            .for_each(|all| all.ended(tid, false));
        self.tell_placer(|placer| placer.ended(tid));
    }

    pub(crate) fn adopt(&mut self, tid: i32, pid: i32, thread: Option<Arc<DeputyThread>>) {
        self.processes.add_thread(pid, tid, thread.is_some());
        self.tracees.insert(
            tid,
            Tracee {
                pid,
                thread,
                ..Tracee::default()
            },
        );
    }

    /// Traces until no process of the job is left.
    #[expect(clippy::disallowed_methods, reason = "the main loop reaps")]
    pub(crate) fn run(mut self) -> anyhow::Result<()> {
        // The first program has to know the offers.
        self.handle_orders();
        loop {
            while let Ok(Some((tid, change))) = ptrace::next_change() {
                recorder::event!("stop {tid} {change:?}");
                match change {
                    Change::Ended(status) => self.ended(tid, status),
                    Change::Stopped(stop) => self.handle(tid, stop),
                }
            }
            self.handle_orders();
            self.place_admitted();
            self.continue_placing();
            self.let_attach();
            self.continue_saving();
            if self.tracees.is_empty() {
                for host in self.job.hosts.all_ready() {
                    host.tell(&ToHost::Shutdown);
                }
                self.needs.finish();
                return Ok(());
            }
            let timeout_ms = self.timeout_ms();
            self.job.inbox.wait(timeout_ms);
            self.do_what_is_due();
        }
    }

    fn handle_orders(&mut self) {
        for order in self.job.inbox.take() {
            self.handle_order(order);
        }
    }

    /// Does what is due.
    fn do_what_is_due(&mut self) {
        self.cancel_late_stops();
        self.end_silent_precopies();
        self.look_after_orphans();
        self.send_back();
        self.send_begun();
        self.sample_for_slots();
        self.look_at_sharers();
        self.continue_evacuations();
        self.continue_losses();
        self.take_due_snapshots();
        let now = Instant::now();
        let Some((interval, next)) = self.shuffle else {
            return;
        };
        let is_due = next <= now;
        // Count from the end of the last migration: otherwise a process would do nothing but
        // migrate where that takes long.
        if is_due || self.is_moving() {
            self.shuffle = Some((interval, now + interval));
        }
        if is_due && !self.is_moving() {
            self.shuffle();
        }
    }

    /// Returns the milliseconds to wait for events; -1: no limit.
    fn timeout_ms(&mut self) -> i32 {
        let shuffle = self.shuffle.map(|(_, next)| next);
        let due = [
            self.held_until(),
            self.stops_until(),
            self.precopies_until(),
            self.orphans_until(),
            self.bound_until,
            self.beginnings_until(),
            self.attachers.until(),
            self.placer.as_ref().and_then(Placer::until),
            self.parallelism.as_ref().and_then(Parallelism::until),
            self.sharers_until(),
            self.evacuations_until(),
            self.losses_until(),
            self.snapshots_until,
            self.saving_until(),
            shuffle,
        ];
        let Some(next) = due.into_iter().flatten().min() else {
            return -1;
        };
        let left = next.saturating_duration_since(Instant::now());
        left.as_millis() as i32 + 1
    }

    pub(crate) fn handle(&mut self, tid: i32, stop: Stop) {
        let result = match stop {
            _ if self.is_detaching(tid) => self.detach(tid, stop),
            Stop::Signal(signal) => self.signal(tid, signal),
            Stop::Trap(signal) => self.stop(tid, signal),
            Stop::Exec => self.executed(tid),
            Stop::Vfork if self.is_to_be_detached(tid) => self.detach_with_child(tid),
            Stop::Fork | Stop::Vfork => self.born(tid),
            Stop::Exit => self.exiting(tid),
            Stop::Seccomp => self.stopped_by_filter(tid),
        };
        if let Err(error) = result {
            // ESRCH: killed while stopped; its end is reported next.
            tracing::debug!("thread {tid} at {stop:?}: {error}");
        }
        debug_assert!(self.has_matching_phase(tid), "thread {tid} at {stop:?}");
    }

    /// Returns whether the phase of a thread's process agrees with where the user code of the
    /// thread is.
    fn has_matching_phase(&self, tid: i32) -> bool {
        self.tracees.get(&tid).is_none_or(|tracee| {
            let process = self.processes.get(tracee.pid);
            process.is_some_and(|process| process.is_away() == tracee.thread.is_some())
        })
    }

    /// Handles the end of a thread, or of the process whose leader it is.
    pub(crate) fn ended(&mut self, tid: i32, status: i32) {
        self.early.remove(&tid);
        self.shortenings.forget(tid);
        self.attachers.forget(tid);
        let Some(tracee) = self.tracees.remove(&tid) else {
            return;
        };
        self.leaves_children(tid, tracee.thread.as_deref());
        if tracee.pid == tid {
            self.beginnings.remove(&tid);
            self.reruns.forget(tid);
            self.job.mapped.release_of(tid);
            self.job.delegations.end_credit(tid);
            self.job.accounts.ended(tid);
            self.needs.forget(tid);
            self.tell_placer(|placer| placer.ended(tid));
            self.parallelism
                .iter_mut()
                .for_each(|all| all.ended(tid, libc::WIFSIGNALED(status)));
            let is_last = self.tracees.is_empty();
            self.job.journal.ended(tid, status, is_last);
            self.cancel(tid, &Reason::Ended);
            self.stayed(tid, Reason::Ended);
            self.processes.remove_thread(tid, tid);
            self.refuse_groups_of(tid);
            self.act_without(tid);
        } else {
            self.processes.remove_thread(tracee.pid, tid);
            self.signals_deferred(tracee.pid, tid);
            self.act_if_stopped(tracee.pid);
        }
        if tid == self.command {
            // The statistics were written when it was about to end, unless it was killed then.
            self.held = None;
            self.finish_journal(status);
            self.job.narrator.command_over();
        }
        if let Some(thread) = tracee.thread {
            self.job.deputies.remove(tid);
            thread.abandon();
            if tracee.pid == tid {
                thread.deputy.host.tell(&ToHost::Kill { pid: tid });
                if let Some(captured) = lock(&thread.deputy.image).as_ref() {
                    Self::withdraw(&thread.deputy.host, &captured.image);
                }
            }
        }
    }

    /// Handles PTRACE_EVENT_STOP: a birth, a group-stop or its end, or an interruption.
    fn stop(&mut self, tid: i32, signal: i32) -> Result<()> {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            self.early.insert(tid, Instant::now());
            return Ok(());
        };
        if signal != libc::SIGTRAP {
            let first = !std::mem::replace(&mut tracee.stopped, true);
            let pid = tracee.pid;
            if let Some(thread) = &tracee.thread {
                thread.is_stopped.store(true, Ordering::SeqCst);
                if first && pid == tid {
                    thread.deputy.host.tell(&ToHost::Freeze {
                        body: thread.deputy.body,
                    });
                }
                return self.resume(tid, Resume::Listen);
            }
            tracee.passing_stop = None;
            interrupted_calls::keep_endless(tid)?;
            self.resume(tid, Resume::Listen)?;
            // Whoever is to continue it may be waiting for it, as processes that share memory do.
            self.cancel_stop(pid, &Reason::Stopped);
            self.act_without(pid);
            return Ok(());
        }
        let was_stopped = std::mem::replace(&mut tracee.stopped, false);
        if let Some(thread) = &tracee.thread {
            thread.is_stopped.store(false, Ordering::SeqCst);
            let pid = tracee.pid;
            if was_stopped && pid == tid {
                thread.deputy.host.tell(&ToHost::Thaw {
                    body: thread.deputy.body,
                });
            }
        }
        self.resume_after_stop(tid)
    }

    /// Does what is due at a stop of a thread, and resumes it.
    pub(crate) fn resume_after_stop(&mut self, tid: i32) -> Result<()> {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return self.resume(tid, Resume::Run);
        };
        if std::mem::take(&mut tracee.newborn) {
            return self.start_newborn(tid);
        }
        self.change_mask(tid)?;
        self.relax(tid)?;
        if self.shortenings.is_running(tid) && self.lets_signal_first(tid, None) {
            // Begun anew, a wait with a mask of its own would block the signal again, and be interrupted again.
            return self.resume(tid, Resume::Run);
        }
        let unfinished = self.shortenings.end(tid)?;
        let unfinished = self.rest_after_passing_stop(tid, unfinished)?;
        if self.keep_stopped(tid, unfinished)? {
            return Ok(());
        }
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return self.resume(tid, Resume::Run);
        };
        let (interrupt, ending) = (tracee.interrupt.take(), tracee.ending.take());
        let Some(thread) = tracee.thread.clone() else {
            return self.resume_at_home(tid, unfinished);
        };
        if let Some(ending) = ending {
            return self.end_at_stop(tid, &thread, ending);
        }
        match interrupt {
            Some(request)
                if thread.is_executing(request) && cut_calls::may_end(tid, &thread, request)? =>
            {
                Self::interrupt_call(tid, &thread)?;
            }
            // The guest does not see what it was stopped for.
            _ => cut_calls::resume(tid, &thread)?,
        }
        self.resume(tid, Resume::Run)
    }

    /// Returns the rest of the call in which a thread has stopped. One that a [`PassingStop`] has ended is made
    /// again: the program would see EINTR, or a part of its result.
    fn rest_after_passing_stop(
        &mut self,
        tid: i32,
        known: Option<Unfinished>,
    ) -> Result<Option<Unfinished>> {
        let tracee = self.tracees.get_mut(&tid);
        let Some(PassingStop(seen)) = tracee.and_then(|tracee| tracee.passing_stop.take()) else {
            return Ok(known);
        };
        let known = self.shortenings.interrupted(tid)?.or(known);
        interrupted_calls::with_mask(tid, known.or_else(|| wait_start::of_stopped(tid, seen)))
    }

    /// Ends the call of a deputy's stopped thread without effect, if that is possible: its result
    /// is a restart code of the kernel.
    fn interrupt_call(tid: i32, thread: &DeputyThread) -> Result<()> {
        let mut regs = ptrace::registers(tid)?;
        let request = thread.place.window.request(thread.slot_index);
        let offset = regs.rip.wrapping_sub(thread.place.address);
        if offset == stub::calling_offset() {
            let result = regs.rax as i64;
            if RESTARTS.contains(&result) {
                // ERESTART_RESTARTBLOCK: the other node has no restart block.
                if result == ERESTART_RESTARTBLOCK {
                    regs.rax = ERESTARTNOHAND as u64;
                }
                regs.orig_rax = u64::MAX;
                return ptrace::set_registers(tid, &regs);
            }
            cut_calls::note_low_water(tid, thread, &regs);
            if cut_calls::is_cut_read(tid, &regs) {
                regs.rax = ERESTARTNOINTR as u64;
                regs.orig_rax = u64::MAX;
                return ptrace::set_registers(tid, &regs);
            }
        } else if stub::has_executed_nothing(offset, [regs.r12, regs.rbx, regs.r13], request) {
            // The call has not begun, and never will: the signal came first. The kernel of the host
            // makes it again.
            regs.rip = thread.place.address;
            regs.r13 = u64::from(request);
            regs.orig_rax = u64::MAX;
            ptrace::set_registers(tid, &regs)?;
            thread.finish(ERESTARTNOINTR);
        }
        // Otherwise the call is over, and its answer is being sent.
        Ok(())
    }

    /// Returns the half of thread `tid` in a deputy; `None`: it runs at home, or is not traced.
    pub(crate) fn deputy_thread(&self, tid: i32) -> Option<&Arc<DeputyThread>> {
        self.tracees.get(&tid)?.thread.as_ref()
    }

    /// Returns whether `pid` is a deputy of this job. Messages of a host are untrusted input.
    pub(crate) fn is_deputy(&self, pid: i32) -> bool {
        self.tracees
            .get(&pid)
            .is_some_and(|t| t.pid == pid && t.thread.is_some())
    }

    pub(crate) fn interrupt(&mut self, tid: i32, request: u64) -> Result<()> {
        let tracee = self.tracees.get(&tid);
        let Some(thread) = tracee.and_then(|tracee| tracee.thread.as_ref()) else {
            return Ok(());
        };
        // If the request has not arrived yet, its lane asks again.
        thread.interrupt.store(request, Ordering::SeqCst);
        if self.job.setup.survive {
            thread.deputy.recovery.wake();
        }
        self.end_call(tid, request)
    }

    /// Interrupts this call of a deputy's thread, if it still waits in it.
    fn end_call(&mut self, tid: i32, request: u64) -> Result<()> {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return Ok(());
        };
        let is_executing = |thread: &Arc<DeputyThread>| thread.is_executing(request);
        if !tracee.thread.as_ref().is_some_and(is_executing) {
            return Ok(());
        }
        tracee.interrupt = Some(request);
        ptrace::interrupt(tid)
    }

    /// Kills process `pid`, which cannot continue after `error`, and tells its user `what` has happened, unless it had been killed.
    pub(crate) fn lose(&self, pid: i32, what: &str, error: &ImageError) {
        if !error.has_ended() {
            self.message(pid, &format!("process {pid} {what}: {error}"));
        }
        ptrace::kill_if_alive(pid);
    }

    /// Writes to the standard error of `pid`.
    pub(crate) fn message(&self, pid: i32, text: &str) {
        user_message::write(pid, text);
    }
}

/// Returns the tracing options of a process that runs at home.
pub(crate) fn home_options(job: &Job) -> i32 {
    options_at_home(job, job.setup.best)
}

/// As [`home_options`]. `is_learned`: the node daemon is to learn from the process's end.
fn options_at_home(job: &Job, is_learned: bool) -> i32 {
    if job.journal.keeps_statistics() || is_learned || job.confined.is_some() {
        HOME_OPTIONS | options::EXIT
    } else {
        HOME_OPTIONS
    }
}
