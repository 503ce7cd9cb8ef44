//! Signals of bodies: deferred, sent into the body, and delivered.

pub(super) mod from_home;
mod processor_faults;
mod strangers;
pub(super) mod suspension;

use std::sync::Arc;

use image::interrupted_calls::begun::BegunCall;
use image::interrupted_calls::{self, Unfinished};
use image::process_state::vdso;
use protocol::messages::control::ToHome;
use sys::errno::{ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTSYS};
use sys::ptrace;
use sys::ptrace::{Registers, SignalFields};
use syscalls::GuestMemory;
use syscalls::row;
use syscalls::row::{Route, Row};

use super::resume::Resume;
use super::stopped_call::rewind;
use super::{Result, Tracer};
use crate::guest::phase::Phase;
use crate::guest::{Process, Thread};
use crate::host_tid::HostTid;
use crate::inbox::{Order, Received};
use crate::signalling;
use crate::signals::{self, Disposition, Sent};
use crate::supervisor::Supervisor;
use crate::tracer::to_home::requests::Waiter;

impl Tracer {
    /// A thread is about to receive a signal.
    pub(crate) fn signal(&mut self, outer: HostTid, signal: i32) -> Result<()> {
        if signal == libc::SIGTRAP && self.shortenings.stopped(outer.raw())? {
            return self.resume(outer, Resume::Run);
        }
        if signal == libc::SIGSEGV && self.mend_fault(outer)? {
            return Ok(());
        }
        if self.discard_strange(outer, signal)? {
            return Ok(());
        }
        if self.shortenings.is_not_ended_by(outer.raw(), signal) {
            return self.ignored(outer, signal);
        }
        if self.shortenings.waits_through(outer.raw(), signal)
            && let Some(thread) = self.thread(outer)
        {
            thread.process.signals.take_details(thread.tid, signal);
            let pid = thread.process.pid;
            self.tell(&ToHome::StopSelf { pid, signal });
            return self.resume(outer, Resume::Run);
        }
        self.shortenings.signalled(outer.raw())?;
        let ends_call = || !interrupted_calls::resume::ignores(outer.raw(), signal);
        let written = self
            .thread(outer)
            .and_then(|thread| thread.call.take_transfer(ends_call));
        if let Some(unfinished) = written {
            interrupted_calls::end_before_signal(outer.raw(), &unfinished)?;
        }
        let Some(thread) = self.thread(outer) else {
            return self.resume(outer, Resume::Signal(signal));
        };
        match origin(&thread, signal)? {
            Origin::Here => {}
            Origin::Sent(info) => ptrace::set_signal_info(outer.raw(), &info)?,
            Origin::Notice if self.births.is_parent(outer) => {
                self.births.hold_back(outer, Sent::Notice(signal));
                return self.resume(outer, Resume::Run);
            }
            Origin::Notice => {
                take_at_home(
                    &self.supervisor,
                    thread,
                    signal,
                    Received::Delivered(signal),
                );
                return Ok(());
            }
        }
        if self.births.is_parent(outer) {
            return self.hold_back(&thread);
        }
        self.deliver(&thread, signal)
    }

    /// A thread is about to receive a signal that its program ignores, while it makes or waits for
    /// the rest of a call.
    fn ignored(&mut self, outer: HostTid, signal: i32) -> Result<()> {
        let thread = self.thread(outer);
        if let Some(thread) = &thread {
            thread.process.signals.take_details(thread.tid, signal);
        }
        let rest = self.shortenings.end(outer.raw())?;
        let Some(thread) = thread.filter(|_| self.suspensions.has(outer)) else {
            return self.resume_call(outer, rest);
        };
        // The signal has ended a call with a temporary mask. As natively, the call is repeated, or
        // ends nevertheless.
        self.suspensions.end(outer)?;
        let mut regs = outer.registers()?;
        if let libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2 = regs.orig_rax as i64 {
            thread.call.end_wait();
            regs.rax = -i64::from(libc::EINTR) as u64;
            outer.set_registers(&regs)?;
        }
        self.resume(outer, Resume::Run)
    }

    /// Delivers a signal, whose details are in place, to a thread that is about to receive it.
    pub(crate) fn deliver(&mut self, thread: &Arc<Thread>, signal: i32) -> Result<()> {
        let outer = thread.outer;
        let process = &thread.process;
        if signal == libc::SIGILL && self.divert_instruction(thread)? {
            return Ok(());
        }
        if signal == libc::SIGSEGV
            && let Some(limit) = self.supervisor.settings.limits.met_by_fault(outer)
            && self.obstacle(process).is_none()
        {
            self.request_return(process, limit, Waiter::Fault(outer));
            return Ok(());
        }
        undo_early_interruption(thread)?;
        self.suspensions.end(outer)?;
        let disposition = process.signals.disposition(signal);
        let stops = matches!(signal, libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU);
        if stops && disposition == Disposition::Default {
            self.tell(&ToHome::StopSelf {
                pid: process.pid,
                signal,
            });
            return self.resume(outer, Resume::Run);
        }
        if disposition == Disposition::Handled {
            if self.divert_paged_stack(thread)? {
                return Ok(());
            }
            end_call(thread);
            process.signals.note_handled(signal);
            let place = || process.memory.vdso();
            vdso::leave_before_signal(process.outer.raw(), outer.raw(), signal, place)?;
        }
        if self.divert_crash(thread, signal)? {
            return Ok(());
        }
        self.resume(outer, Resume::Signal(signal))
    }

    /// Defers a signal that came between the deputy's fork and the body's: it is sent again when
    /// the child exists.
    pub(crate) fn hold_back(&mut self, thread: &Thread) -> Result<()> {
        let info = thread.outer.signal_info()?;
        self.births.hold_back(thread.outer, Sent::Signal(info));
        self.resume(thread.outer, Resume::Run)
    }

    /// A thread has returned from sigtimedwait: writes the details of a signal from home to `at`.
    /// If another thread was faster, the call is repeated. Returns whether the thread resumes: if
    /// not, it was notified of a signal that is pending at home.
    pub(crate) fn give_details(
        &self,
        thread: &Arc<Thread>,
        at: u64,
        rest: Option<Unfinished>,
    ) -> Result<bool> {
        let outer = thread.outer;
        let regs = outer.registers()?;
        let signal = regs.rax as i64;
        if signal == -i64::from(libc::EINTR) {
            wait_again(outer)?;
        }
        if signal == -i64::from(libc::EFAULT) {
            // The kernel has taken a signal all the same, but could not write the details.
            if let Ok(set) = thread.memory().read_word(regs.rdi) {
                signalling::forget_taken(&self.supervisor, &thread.process, set);
            }
        }
        let Some(signal) = i32::try_from(signal).ok().filter(|n| (1..=64).contains(n)) else {
            return Ok(true);
        };
        match thread.process.signals.take_details(thread.tid, signal) {
            Some(info) if at != 0 => {
                // Ignore the error: the kernel could write there a moment ago.
                let _ = thread.memory().write(at, &info);
            }
            None if thread.process.signals.holds(signal) => {
                let received = Received::Waited { at, rest };
                take_at_home(&self.supervisor, Arc::clone(thread), signal, received);
                return Ok(false);
            }
            None if at != 0 && is_from_outside_at(thread, at) => wait_again(outer)?,
            _ => {}
        }
        Ok(true)
    }

    /// Home has returned a signal that was pending there, or has none any more.
    pub(crate) fn taken(
        &mut self,
        outer: HostTid,
        received: Received,
        info: Option<ptrace::SignalInfo>,
    ) -> Result<()> {
        let Some(thread) = self.thread(outer) else {
            return Ok(());
        };
        match (received, info) {
            (Received::Delivered(signal), Some(info)) => {
                ptrace::set_signal_info(outer.raw(), &info)?;
                self.deliver(&thread, signal)
            }
            (Received::Delivered(_), None) => {
                // There is no signal: the thread continues what it was doing.
                self.suspensions.end(outer)?;
                self.resume(outer, Resume::Run)
            }
            (Received::Waited { at, rest }, info) => {
                match info {
                    Some(info) if at != 0 => {
                        // Ignore the error: the kernel could write there a moment ago.
                        let _ = thread.memory().write(at, &info);
                    }
                    Some(_) => {}
                    None => wait_again(outer)?,
                }
                self.resume_call(outer, rest)
            }
        }
    }

    pub(crate) fn sent_by_home(&mut self, pid: i32, tid: i32, seq: u64, sent: Sent) {
        self.from_home.add(pid, tid, seq, sent);
        if self
            .bodies
            .get(&pid)
            .is_some_and(|body| body.phase() == Phase::Sent)
        {
            // The signal is for this body if it stays, else for the next one, which may be made
            // here, too.
            return;
        }
        let process = self.process(pid);
        let Some(process) = process.filter(|process| !process.migration.is_superseded()) else {
            // The body is about to be made.
            return;
        };
        process
            .signals
            .deliver_or_defer(seq, || self.deliver_waiting(&process));
    }

    /// Keeps the signals that a body has not received for the next program of its process.
    pub(crate) fn take_back_signals(&mut self, process: &Process) {
        self.from_home
            .put_back(process.pid, process.signals.take_undelivered());
    }

    /// Returns them to home, where that program runs.
    pub(crate) fn return_signals(&mut self, process: &Process) {
        self.take_back_signals(process);
        for (_, sent) in self.from_home.take(process.pid) {
            if let Sent::Signal(_) = sent {
                let (pid, signal) = (process.pid, sent.signal());
                self.tell(&ToHome::Undelivered { pid, signal });
            }
        }
    }

    /// Sends into the body the signals that home has sent for the process.
    pub(crate) fn deliver_waiting(&mut self, process: &Arc<Process>) {
        for (tid, sent) in self.from_home.take(process.pid) {
            if (1..=64).contains(&sent.signal()) {
                signalling::inject_from_home(&self.supervisor, process, tid, &sent);
            }
        }
        if let Some(number) = self.from_home.last_number(process.pid) {
            process.signals.wakeups.note_sent(number);
        }
    }
}

/// A handler ends the call that was answered with a restart code. The next call may be interrupted early again.
fn end_call(thread: &Thread) {
    // With other results the call is made after the handler.
    const ENDED: [i64; 3] = [ERESTARTSYS, ERESTARTNOHAND, ERESTART_RESTARTBLOCK];
    let is_over = |regs: Registers| regs.orig_rax as i64 >= 0 && ENDED.contains(&(regs.rax as i64));
    // ESRCH: the delivery fails too.
    thread
        .call
        .end_for_handler(|| thread.outer.registers().is_ok_and(is_over));
}

/// Undoes the interruption of a forwarded call that no worker had received yet: the signal came
/// before the call. A call that had begun before a migration counts as interrupted all the same.
pub(super) fn undo_early_interruption(thread: &Thread) -> Result<()> {
    let outer = thread.outer;
    let mut regs = outer.registers()?;
    let begun = thread.call.begun();
    if let Some(regs) = begun.and_then(|call| call.interrupted(regs)) {
        return outer.set_registers(&regs);
    }
    if regs.rax as i64 != ERESTARTSYS || (regs.orig_rax as i64) < 0 || thread.call.is_restarting() {
        return Ok(());
    }
    // Of the calls that are executed here only waits on futexes have this result natively.
    let waits = |row: &Row| match row.name {
        "futex" => matches!(
            regs.rsi as i32 & libc::FUTEX_CMD_MASK,
            libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET
        ),
        name => name.starts_with("futex_wait"),
    };
    if row(regs.orig_rax as u32).is_none_or(waits) {
        return Ok(());
    }
    let nr = regs.orig_rax;
    rewind(&mut regs, nr);
    outer.set_registers(&regs)
}

/// Returns the forwarded call in which stopped thread `outer` has been waiting.
pub(crate) fn begun_call(outer: HostTid) -> Option<BegunCall> {
    let call = BegunCall::of(&outer.registers().ok()?)?;
    (row(call.nr.try_into().ok()?)?.route != Route::Here).then_some(call)
}

/// Origin of a signal that a body is about to receive.
enum Origin {
    /// The body itself, or its kernel.
    Here,
    /// The runtime has sent it: these are the original details.
    Sent(ptrace::SignalInfo),
    /// The runtime has sent it as notification of a signal that is pending at home.
    Notice,
}

fn origin(thread: &Thread, signal: i32) -> Result<Origin> {
    let (process, info) = (&thread.process, thread.outer.signal_info()?);
    if !signals::is_plain(&info) {
        return Ok(Origin::Here);
    }
    // Signals of the runtime come from outside the namespace, which shows as pid 0.
    let sent = (info.sender() == 0).then(|| process.signals.take_details(thread.tid, signal));
    Ok(match sent.flatten() {
        Some(info) => Origin::Sent(info),
        // The guest may also have sent it itself, before such signals stayed pending at home.
        None if process.signals.holds(signal) => Origin::Notice,
        None => Origin::Here,
    })
}

/// Whether the details of a signal at address `at` are those of a stranger's.
fn is_from_outside_at(thread: &Thread, at: u64) -> bool {
    let mut info = [0; 128];
    thread.memory().read(at, &mut info).is_ok() && signals::is_from_outside(&info)
}

/// Has a thread repeat the sigtimedwait that it has just returned from.
fn wait_again(outer: HostTid) -> Result<()> {
    outer.change_registers(|regs| rewind(regs, libc::SYS_rt_sigtimedwait as u64))
}

/// Takes a signal that is pending at home, for a thread that stays stopped meanwhile.
fn take_at_home(
    supervisor: &Arc<Supervisor>,
    thread: Arc<Thread>,
    signal: i32,
    received: Received,
) {
    let asking = Arc::clone(supervisor);
    supervisor.helpers.run(Box::new(move || {
        let info = signalling::take_at_home(&thread, signal);
        asking.inbox.send(Order::Taken {
            outer: thread.outer,
            received,
            info,
        });
    }));
}
