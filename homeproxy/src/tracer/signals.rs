//! Signals that stop a process: at home it receives them, those of a deputy are passed on to its
//! body.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use image::interrupted_calls::{self, resume};
use image::process_state::{fatal_signals, processor_faults, vdso};
use image::schema::PendingSignal;
use protocol::messages::control::ToHost;
use reasons::Reason;
use sys::errno::{ERESTARTNOINTR, ERESTARTSYS};
use sys::ptrace::SignalFields;
use sys::ptrace::{self, Stop};
use sys::thread::lock;

use crate::signals::{REQUESTS_TO_END, is_from_outside};
use crate::tracer::phases::Recall;
use crate::tracer::resume::Resume;
use crate::tracer::tracee::PassingStop;
use crate::tracer::tracee::Signals;
use crate::tracer::{Event, Result, Tracer, core_file, cut_calls};

/// Most signals that are kept until a body runs. A full queue loses signals natively, too.
const EARLY_SIGNALS_MAX: usize = 64 << 10;
/// The signals that stop a process unless it handles them.
const STOPPING: [i32; 3] = [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];

impl Tracer {
    /// Restores the details of a signal that thread `tid` is about to receive.
    fn give_kept_details(&mut self, tid: i32) -> Result<()> {
        let pid = self.process_of(tid);
        if self
            .processes
            .get(pid)
            .is_none_or(|process| process.kept_details.is_empty())
        {
            return Ok(());
        }
        let kept = self.take_kept_details(pid, &ptrace::signal_info(tid)?);
        kept.map_or(Ok(()), |kept| ptrace::set_signal_info(tid, &kept))
    }

    /// Returns the original details of a signal, if the home proxy has sent it in place of another sender.
    pub(super) fn take_kept_details(
        &mut self,
        pid: i32,
        info: &ptrace::SignalInfo,
    ) -> Option<ptrace::SignalInfo> {
        let (signal, code, sender) = (info.signal(), info.code(), info.sender());
        let kept = self.processes.get_mut(pid)?.kept_details.remove(&signal);
        kept.filter(|_| (code, sender) == (libc::SI_USER, std::process::id() as i32))
    }

    /// Corrects the CPU time in a SIGCHLD at home: the child may have used some on a host.
    fn child_details(&self, tid: i32) -> Result<()> {
        let mut info = ptrace::signal_info(tid)?;
        match self.job.accounts.add_to_details(&mut info) {
            true => ptrace::set_signal_info(tid, &info),
            false => Ok(()),
        }
    }

    /// Whether the signal that thread `tid` is about to receive comes from outside the job.
    fn is_signalled_from_outside(&self, tid: i32) -> Result<bool> {
        let is_own = |pid| self.processes.get(pid).is_some();
        Ok(self.tracees.contains_key(&tid) && is_from_outside(&ptrace::signal_info(tid)?, is_own))
    }

    /// Handles a stop before a signal.
    pub(super) fn signal(&mut self, tid: i32, signal: i32) -> Result<()> {
        if self.job.confined.is_some() {
            restart_if_only_waited(tid)?;
        }
        if self.reserved_signal == Some(signal) && self.is_signalled_from_outside(tid)? {
            // Its call continues.
            if let Some(tracee) = self
                .tracees
                .get_mut(&tid)
                .filter(|tracee| tracee.thread.is_none())
            {
                tracee.passing_stop = Some(PassingStop(None));
            }
            let pid = self.process_of(tid);
            self.tell(Event::ReservedSignal { pid, signal });
            return self.resume_after_stop(tid);
        }
        if REQUESTS_TO_END.contains(&signal) && self.is_signalled_from_outside(tid)? {
            self.tell(Event::AskedToEnd {
                pid: self.process_of(tid),
                signal,
            });
        }
        let tracee = self.tracees.get_mut(&tid);
        let asked = tracee.is_some_and(|tracee| std::mem::take(&mut tracee.asks_cpu_time));
        if asked && signal == libc::SIGTRAP {
            return self.add_cpu_time(tid);
        }
        // Code that a guest has copied, or has written beside, keeps the patches of its host.
        let cpuid =
            |regs: &ptrace::Registers| sys::cpuid::execute(regs.rax as u32, regs.rcx as u32);
        if signal == libc::SIGSEGV && processor_faults::mend(tid, false, cpuid)? {
            return self.resume(tid, Resume::Run);
        }
        if signal == libc::SIGILL && self.handle_refused_instruction(tid)? {
            return Ok(());
        }
        if signal == libc::SIGTRAP && self.handle_call_stop(tid)? {
            return Ok(());
        }
        if signal == libc::SIGTRAP && self.shortenings.stopped(tid)? {
            return self.resume(tid, Resume::Run);
        }
        self.deliver(tid, signal)
    }

    /// Lets thread `tid` receive a `signal` that is meant for its program, at home or on its host.
    pub(super) fn deliver(&mut self, tid: i32, signal: i32) -> Result<()> {
        if self.shortenings.is_not_ended_by(tid, signal) {
            let rest = match self.shortenings.end(tid)? {
                None => resume::rest_after_ignored(tid, signal)?,
                rest => rest,
            };
            return self.resume_at_home(tid, rest);
        }
        self.give_kept_details(tid)?;
        if self.shortenings.waits_through(tid, signal) {
            return self.resume(tid, Resume::Signal(signal));
        }
        self.shortenings.signalled(tid)?;
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return self.resume(tid, Resume::Signal(signal));
        };
        let pid = tracee.pid;
        let Some(thread) = &tracee.thread else {
            if let Some(again) = self.shortenings.ignore(tid, signal)? {
                return self.resume_at_home(tid, again.rest);
            }
            if let Some(rest) = resume::rest_after_ignored(tid, signal)? {
                return self.resume_at_home(tid, Some(rest));
            }
            if signal == libc::SIGCHLD {
                self.child_details(tid)?;
            }
            let dumps_core = fatal_signals::dumps_core(tid, signal) && core_file::is_left_by(pid);
            if dumps_core && let Some(postcopy) = self.processes.postcopy_in_mut(pid) {
                // The core file would lack what has not arrived yet.
                postcopy.postponed.push((tid, Stop::Signal(signal)));
                return Ok(());
            }
            // An ignored signal must not keep the process at home until its wait is over.
            interrupted_calls::keep_endless(tid)?;
            let place = || vdso::place_at_home(pid);
            vdso::leave_before_signal(pid, tid, signal, place)?;
            return match dumps_core {
                true => self.resume(tid, Resume::DumpCore(signal)),
                false => self.resume(tid, Resume::Signal(signal)),
            };
        };
        // If the signal is due in the body, the host interrupts the call.
        cut_calls::resume(tid, thread)?;
        let is_recalled = self.processes.recall_mut(tracee.pid).is_some();
        if is_recalled && is_for_call(tid)? {
            return self.resume(tid, Resume::Run);
        }
        let is_own = tracee.own_signal.take_if(|own| *own == signal).is_some();
        let is_admitted = is_own && signal == libc::SIGTSTP;
        if let Some(recall) = self
            .processes
            .recall_mut(tracee.pid)
            .filter(|_| !is_admitted)
        {
            if signal == libc::SIGSTOP || recall.is_asked() {
                debug_assert!(signal <= libc::SIGSYS, "real-time signals stay pending");
                recall.keep(signal);
                let info = ptrace::signal_info(tid)?;
                if let Some(process) = self.processes.get_mut(tracee.pid) {
                    process.kept_details.insert(signal, info);
                }
                return self.resume(tid, Resume::Run);
            }
            recall.continued_by(signal);
        }
        let mut info = ptrace::signal_info(tid)?;
        self.job.accounts.add_to_details(&mut info);
        if is_own || signal == libc::SIGSTOP || is_own_fault(signal, &info) {
            return self.resume(tid, Resume::Signal(signal));
        }
        if thread.deputy.waiting().has(signal) {
            // This thread does not block the signal yet. Blocked, it becomes pending again.
            let mask = ptrace::signal_mask(tid)? | thread.deputy.waiting().set();
            ptrace::set_signal_mask(tid, mask)?;
            return self.resume(tid, Resume::Signal(signal));
        }
        if signal == libc::SIGCONT || STOPPING.contains(&signal) {
            (thread.deputy.is_stop_over).store(signal == libc::SIGCONT, SeqCst);
        } else if tracee.own_mask.is_none()
            && !thread.deputy.is_ending()
            && self.job.mapped.is_stale(pid)
        {
            // The signal may tell of the write. Blocked by the recall, it becomes pending again.
            self.recall_home(pid, Reason::MappedFileWritten, true);
            self.change_mask(tid)?;
            return self.resume(tid, Resume::Signal(signal));
        }
        // A process-directed signal goes to the leader if that is alive.
        let target = if info.code() == libc::SI_TKILL || tid != tracee.pid {
            tid
        } else {
            0
        };
        let pid = tracee.pid;
        let kept = PendingSignal { tid: target, info };
        let mut early = lock(&thread.deputy.early_signals);
        if early.len() < EARLY_SIGNALS_MAX && lock(&thread.deputy.image).is_some() {
            early.push(kept.clone());
        }
        drop(early);
        let deputy = Arc::clone(&thread.deputy);
        // A signal can say that a shared file was written.
        self.job.mapped.shared.tell_changes(&thread.deputy.host);
        self.job.delegations.recall_changed();
        self.job
            .deputies
            .tell_signal(&thread.deputy, |seq| ToHost::Signal {
                pid,
                tid: target,
                seq,
                info,
            });
        self.tell(Event::Signalled {
            deputy,
            signal: kept,
        });
        self.resume(tid, Resume::Run)
    }

    /// Stops a deputy by `signal` although its host has not asked for that, even if it defers signals until its image arrives.
    pub(super) fn stop_unasked(&mut self, pid: i32, signal: i32) -> Result<()> {
        let Some(tracee) = self.tracees.get_mut(&pid) else {
            return Ok(());
        };
        if let Some(thread) = &tracee.thread {
            thread.deputy.is_stop_over.store(false, SeqCst);
        }
        if self.processes.recall(pid).is_some_and(Recall::is_asked) {
            tracee.signals = Signals::Admit(signal);
            self.ask_to_stop(pid);
        }
        self.stop_by(pid, signal)
    }

    /// Sends a stop signal to the deputy itself, for its default action, unless SIGCONT has overtaken it.
    pub(super) fn stop_by(&mut self, pid: i32, signal: i32) -> Result<()> {
        if !STOPPING.contains(&signal) {
            return Err(std::io::Error::from_raw_os_error(libc::EINVAL));
        }
        let Some(tracee) = self.tracees.get_mut(&pid) else {
            return Ok(());
        };
        // A signal that has waited at home was cancelled there.
        if let Some(thread) = &tracee.thread
            && thread.deputy.is_stop_over.swap(true, SeqCst)
            && !thread.deputy.waiting().has(signal)
        {
            return Ok(());
        }
        // At home every signal is for the process.
        tracee.own_signal = tracee.thread.is_some().then_some(signal);
        ptrace::tgkill(pid, pid, signal)
    }
}

/// Keeps a call of a confined job from failing with EINTR because it has waited for its supervisor.
fn restart_if_only_waited(tid: i32) -> Result<()> {
    let mut regs = ptrace::registers(tid)?;
    if regs.rax as i64 != ERESTARTSYS
        || !confine::calls::has_only_waited(
            tid,
            regs.orig_rax as i64,
            interrupted_calls::arguments(&regs),
        )
    {
        return Ok(());
    }
    regs.rax = ERESTARTNOINTR as u64;
    ptrace::set_registers(tid, &regs)
}

/// Returns whether the deputy itself has caused this signal, by a fault in the stub.
fn is_own_fault(signal: i32, info: &ptrace::SignalInfo) -> bool {
    matches!(
        signal,
        libc::SIGSEGV | libc::SIGBUS | libc::SIGILL | libc::SIGFPE | libc::SIGTRAP
    ) && info.code() > 0
}

/// Whether thread `tid` is about to receive a signal of a terminal that a deputy has used in the background, by
/// the call that it has interrupted. The program makes that call again at home: there the terminal sees whether it blocks the
/// signal, and sends it again if not.
fn is_for_call(tid: i32) -> Result<bool> {
    let is_of_terminal = ptrace::is_of_terminal(&ptrace::signal_info(tid)?);
    Ok(is_of_terminal && ptrace::registers(tid)?.rax as i64 == ERESTARTSYS)
}
