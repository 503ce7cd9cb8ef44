//! The tracer: the one thread at home that traces all processes of the job. This is its core: processes, stops, signals and
//! migration. [`Feature`]s decide everything else; they hear [`notices`], and act through the [`interface`].
//!
//! A process at home is seized and otherwise left alone: it stops at births, execs and signals, and
//! resumes. A deputy's signals are passed on to its body; what the body does with them comes back
//! as an order.

mod agenda;
mod clock_lead;
mod clone;
mod command_exit;
mod core_file;
mod cpu_time_calls;
mod cut_calls;
mod deferred_signals;
mod deputy_exit;
mod detach;
mod exec;
mod failures;
mod host_messages;
mod interface;
mod killed_guests;
mod late_errors;
mod listing;
mod main_loop;
mod migration;
mod notices;
mod optional_rings;
mod orders;
mod orphans;
mod phases;
mod program_files;
mod restart;
mod resume;
mod robust_futexes;
mod sampling;
mod shared_tables;
mod signals;
mod table;
mod tracee;
mod watched_calls;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context;
use foldhash::{HashMap, HashMapExt};
use image::ImageError;
use image::interrupted_calls::resume::Shortenings;
use image::interrupted_calls::{self, Unfinished, wait_start};
use node::api::job::HOME_NODE;
use protocol::messages::control::ToHost;
use reasons::Reason;
use sys::errno::{ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTNOINTR, RESTARTS};
use sys::ptrace::{self, Stop, options};
use sys::stub;
use sys::thread::lock;

use crate::accounting::fact::Fact;
use crate::job::Job;
use crate::process::deputy::{Deputy, DeputyThread};
use crate::user_message;
use agenda::{Agenda, Deadline};
use command_exit::HeldCommand;
pub(crate) use interface::Core;
pub(crate) use notices::{
    Event, Feature, Gone, HeldThread, Notice, Program, Question, Start, WantedPages,
};
use resume::Resume;
use table::Processes;
use tracee::{PassingStop, Tracee};

const HOME_OPTIONS: i32 = options::NEWBORN | options::EXEC | options::SECCOMP | options::EXIT;

/// The tracer of one job.
struct Tracer {
    job: Arc<Job>,
    /// Traced threads, by id.
    tracees: HashMap<i32, Tracee>,
    processes: Processes,
    agenda: Agenda<Step>,
    /// The next poll of the features.
    wake: Option<Deadline>,
    /// Id of the process that the shell has started.
    command: i32,
    /// Whether its program has started.
    has_started: bool,
    /// Deputies that wait at their end for their hosts, by pid.
    killed: HashMap<i32, killed_guests::KilledGuest>,
    /// The command, stopped at its end.
    held: Option<HeldCommand>,
    /// Newborn threads that have stopped before the event of their parent, which says whose they are.
    early: HashMap<i32, Deadline>,
    /// New programs whose files are being read, by pid.
    readings: HashMap<i32, program_files::Reading>,
    /// Interrupted calls that threads make again with a shorter timeout.
    shortenings: Shortenings,
    plain_loops: optional_rings::PlainLoops,
    /// Why no process may leave home now.
    curfew: Option<Reason>,
    /// The signal that no process receives from outside the job.
    reserved_signal: Option<i32>,
}

type Result<T, E = std::io::Error> = std::result::Result<T, E>;

type Deferred = Box<dyn FnOnce(&mut Tracer) -> Result<()>>;

/// An item of the agenda.
enum Step {
    Tell(Box<Notice>),
    /// A task about this thread.
    Run(i32, Deferred),
    /// Only ends the wait.
    Nothing,
}

impl Step {
    fn of(tid: i32, task: impl FnOnce(&mut Tracer) -> Result<()> + 'static) -> Step {
        Step::Run(tid, Box::new(task))
    }
}

impl Tracer {
    fn attach(job: &Arc<Job>) -> anyhow::Result<Tracer> {
        let command = job.setup.target;
        ptrace::seize(command, HOME_OPTIONS).with_context(|| {
            format!(
                "trace process {command} (where kernel.yama.ptrace_scope is 2 or 3, only root may; \
                 a debugger or strace on mosexec is in the way)"
            )
        })?;
        let mut tracer = Tracer {
            job: Arc::clone(job),
            tracees: HashMap::new(),
            processes: Processes::default(),
            agenda: Agenda::new(),
            wake: None,
            command,
            has_started: false,
            killed: HashMap::new(),
            held: None,
            early: HashMap::new(),
            readings: HashMap::new(),
            shortenings: Shortenings::new(|_| true),
            plain_loops: Default::default(),
            curfew: None,
            reserved_signal: None,
        };
        tracer.adopt(command, command, None);
        job.ledger.record(
            command,
            Fact::Born {
                parent: None,
                node: HOME_NODE,
            },
        );
        tracer.sample(&HashMap::new());
        Ok(tracer)
    }

    fn notify(&mut self, notice: Notice) {
        self.agenda.push(Step::Tell(Box::new(notice)));
    }

    fn tell(&mut self, event: Event) {
        self.notify(Notice::Event(event));
    }

    fn ask(&mut self, question: Question) {
        self.notify(Notice::Question(question));
    }

    /// Runs a `task` about thread `tid` when the features have had the notices so far.
    fn then(&mut self, tid: i32, task: impl FnOnce(&mut Tracer) -> Result<()> + 'static) {
        self.agenda.push(Step::of(tid, task));
    }

    fn adopt(&mut self, tid: i32, pid: i32, thread: Option<Arc<DeputyThread>>) {
        self.processes.add_thread(pid, tid, thread.is_some());
        let tracee = Tracee {
            pid,
            thread,
            ..Tracee::default()
        };
        self.tracees.insert(tid, tracee);
    }

    /// The one way in which a thread leaves [`Tracer::tracees`].
    fn remove(&mut self, tid: i32) -> Option<Tracee> {
        self.notify(Notice::Gone(Gone::Thread(tid)));
        self.readings.remove(&tid);
        self.tracees.remove(&tid)
    }

    /// Removes a thread that is not traced any more.
    fn forget(&mut self, tid: i32) {
        let pid = self.remove(tid).map_or(tid, |tracee| tracee.pid);
        self.end_if_untold(pid);
        self.processes.detach_thread(pid, tid);
        if pid == tid {
            let was_killed = false;
            self.notify(Notice::Gone(Gone::Process { pid, was_killed }));
        }
    }

    fn handle(&mut self, tid: i32, stop: Stop) {
        // Only its end takes a process out of its stop at an execve.
        self.readings.remove(&tid);
        if matches!(stop, Stop::Signal(libc::SIGTRAP)) {
            self.attempt(tid, "shift its clock", |tracer| tracer.shift_call(tid));
        }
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
        self.check(tid, "handle its stop", result);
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
    fn ended(&mut self, tid: i32, status: i32) {
        self.early.remove(&tid);
        self.shortenings.forget(tid);
        self.killed.remove(&tid);
        let Some(tracee) = self.remove(tid) else {
            return;
        };
        self.leaves_children(tid, tracee.thread.as_deref(), status);
        if tracee.pid == tid {
            if status == libc::SIGKILL {
                self.release_paged_futexes(tid);
            }
            self.job.mapped.release_of(tid);
            self.job.delegations.end_credit(tid);
            self.job.write_errors.forget(tid);
            self.job.accounts.ended(tid);
            let (pid, was_killed) = (tid, libc::WIFSIGNALED(status));
            self.notify(Notice::Gone(Gone::Process { pid, was_killed }));
            let is_last = self.tracees.is_empty();
            self.job.ledger.record(tid, Fact::Ended { status, is_last });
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
            self.report(status);
            self.then(tid, |tracer| {
                tracer.job.narrator.command_over();
                Ok(())
            });
        }
        if let Some(thread) = tracee.thread {
            self.job.deputies.remove(tid);
            thread.abandon();
            if thread.deputy.is_withheld.load(Ordering::SeqCst) {
                // Calls wait for the signals of all threads to be released, and this one's never will be.
                self.signals_released(tracee.pid);
            }
            if tracee.pid == tid {
                thread.deputy.is_withheld.store(false, Ordering::SeqCst);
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
            self.await_birth(tid);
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
            self.shortenings.stopped_by_signal(tid)?;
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
                if self.processes.recall(pid).is_some() {
                    // The stop signal may have been admitted.
                    tracee.signals = tracee::Signals::Hold;
                }
                thread.deputy.host.tell(&ToHost::Thaw {
                    body: thread.deputy.body,
                });
            }
        }
        self.resume_after_stop(tid)
    }

    /// Does what is due at a stop of a thread, and resumes it.
    fn resume_after_stop(&mut self, tid: i32) -> Result<()> {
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
        self.add_to_finished_wait(tid)?;
        let known = self.shortenings.interrupted(tid)?.or(known);
        interrupted_calls::with_mask(tid, known.or_else(|| wait_start::of_stopped(tid, seen)))
    }

    /// Ends the call of a deputy's stopped thread without effect, if that is possible: its result
    /// is a restart code of the kernel.
    fn interrupt_call(tid: i32, thread: &DeputyThread) -> Result<()> {
        let mut regs = ptrace::registers(tid)?;
        let request = thread.place.window.request(thread.mailbox_index);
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
    fn deputy_thread(&self, tid: i32) -> Option<&Arc<DeputyThread>> {
        self.tracees.get(&tid)?.thread.as_ref()
    }

    /// Returns the deputy of process `pid`. A pid from a host is untrusted input.
    fn deputy(&self, pid: i32) -> Option<&Arc<Deputy>> {
        let deputy = &self.deputy_thread(pid)?.deputy;
        (deputy.pid == pid).then_some(deputy)
    }

    /// Returns the process of thread `tid`.
    fn process_of(&self, tid: i32) -> i32 {
        self.tracees.get(&tid).map_or(tid, |tracee| tracee.pid)
    }

    /// Returns whether a signal has stopped process `pid`.
    fn is_in_group_stop(&self, pid: i32) -> bool {
        let is_stopped = |tid: &i32| self.tracees.get(tid).is_some_and(|tracee| tracee.stopped);
        self.processes.threads_of(pid).iter().any(is_stopped)
    }

    /// Interrupts a call of a deputy's thread for its host.
    fn interrupt(&mut self, tid: i32, request: u64) {
        if let Some(thread) = self.deputy_thread(tid) {
            // If the request has not arrived yet, its lane asks again.
            thread.interrupt.store(request, Ordering::SeqCst);
            let deputy = Arc::clone(&thread.deputy);
            self.tell(Event::Interrupted { deputy });
            self.end_call(tid, request);
        }
    }

    /// Interrupts this call of a deputy's thread, if it still waits in it.
    fn end_call(&mut self, tid: i32, request: u64) {
        if let Some(tracee) = self.tracees.get_mut(&tid)
            && tracee
                .thread
                .as_ref()
                .is_some_and(|thread| thread.is_executing(request))
        {
            tracee.interrupt = Some(request);
            self.ask_to_stop(tid);
        }
    }

    /// Kills process `pid`, which cannot continue after `error`, and tells its user `what` has happened, unless it had been killed.
    fn lose(&self, pid: i32, what: &str, error: &ImageError) {
        match error.has_ended() {
            true => ptrace::kill_if_alive(pid),
            false => user_message::kill_because(pid, &format!("process {pid} {what}: {error}")),
        }
    }
}

/// Returns the tracing options of a new program at home. Most need not stop at their end.
fn options_at_home(stops_at_end: bool) -> i32 {
    if stops_at_end {
        HOME_OPTIONS
    } else {
        HOME_OPTIONS & !options::EXIT
    }
}
