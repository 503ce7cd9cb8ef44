//! Signals of bodies: deferred, sent into the body, and delivered.

pub(crate) mod strangers;
pub(crate) mod suspension;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use image::interrupted_calls::begun::BegunCall;
use image::interrupted_calls::{self, Rest, Unfinished};
use image::process_state::vdso;
use protocol::messages::control::ToHome;
use sys::errno::{ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTSYS};
use sys::ptrace;
use sys::ptrace::SignalFields;
use sys::thread::lock;
use syscalls::GuestMemory;
use syscalls::row;
use syscalls::row::{Route, Row};

use super::inbox::Order;
use super::resume::Resume;
use super::stopped_call::rewind;
use super::{Result, Tracer};
use crate::guest::phase::Phase;
use crate::guest::{Disposition, HostTid, Process, Received, Sent, Thread};
use crate::signals;
use crate::supervisor::Supervisor;

impl Tracer {
    /// A thread is about to receive a signal.
    pub(crate) fn signal(&mut self, outer: HostTid, signal: i32) -> Result<()> {
        if signal == libc::SIGTRAP && self.shortenings.stopped(outer.raw())? {
            return self.resume(outer, Resume::Run);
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
            signals::take_incoming(&thread.process, thread.tid, signal);
            let pid = thread.process.pid;
            self.tell(&ToHome::StopSelf { pid, signal });
            return self.resume(outer, Resume::Run);
        }
        self.shortenings.signalled(outer.raw())?;
        let written = self.thread(outer).and_then(|thread| {
            let arrived = &mut lock(&thread.state).arrived;
            arrived.take_if(|call| {
                matches!(call.rest, Rest::Written(_))
                    && !interrupted_calls::resume::ignores(outer.raw(), signal)
            })
        });
        if let Some(unfinished) = written {
            interrupted_calls::end_before_signal(outer.raw(), &unfinished)?;
        }
        let Some(thread) = self.thread(outer) else {
            return self.resume(outer, Resume::Signal(signal));
        };
        match origin(&thread, signal)? {
            Origin::Here => {}
            Origin::Sent(info) => ptrace::set_signal_info(outer.raw(), &info)?,
            Origin::Word if self.births.contains_key(&outer) => {
                lock(&thread.held_back).push(Sent::Word(signal));
                return self.resume(outer, Resume::Run);
            }
            Origin::Word => {
                take_at_home(
                    &self.supervisor,
                    thread,
                    signal,
                    Received::Delivered(signal),
                );
                return Ok(());
            }
        }
        if self.births.contains_key(&outer) {
            return self.hold_back(&thread);
        }
        self.deliver(&thread, signal)
    }

    /// A thread is about to receive a signal that its program ignores, while it makes or waits for
    /// the rest of a call.
    fn ignored(&mut self, outer: HostTid, signal: i32) -> Result<()> {
        let thread = self.thread(outer);
        if let Some(thread) = &thread {
            signals::take_incoming(&thread.process, thread.tid, signal);
        }
        let rest = self.shortenings.end(outer.raw())?;
        let Some(thread) = thread.filter(|thread| lock(&thread.state).suspended.is_some()) else {
            return self.resume_call(outer, rest);
        };
        // The signal has ended a call with a temporary mask. As natively, the call is repeated, or
        // ends nevertheless.
        self.end_suspension(&thread)?;
        let mut regs = outer.registers()?;
        if let libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2 = regs.orig_rax as i64 {
            lock(&thread.state).interrupted = None;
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
        Self::undo_early_interruption(thread)?;
        self.end_suspension(thread)?;
        let disposition = lock(&process.dispositions).of[signal.clamp(0, 64) as usize];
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
            Self::end_call(thread)?;
            let place = || process.vdso.clone();
            vdso::leave_before_signal(process.outer.raw(), outer.raw(), signal, place)?;
        }
        if self.divert_crash(thread, signal)? {
            return Ok(());
        }
        self.resume(outer, Resume::Signal(signal))
    }

    /// A handler ends the call that was answered with a restart code. The next call may be interrupted early
    /// again, and has all its time.
    fn end_call(thread: &Thread) -> Result<()> {
        let mut state = lock(&thread.state);
        state.restarting = false;
        state.interrupted = None;
        state.begun = None;
        if state.arrived.is_some() {
            // With other results the call is made after the handler.
            const ENDED: [i64; 3] = [ERESTARTSYS, ERESTARTNOHAND, ERESTART_RESTARTBLOCK];
            let regs = thread.outer.registers()?;
            let is_over = regs.orig_rax as i64 >= 0 && ENDED.contains(&(regs.rax as i64));
            state.arrived.take_if(|_| is_over);
        }
        Ok(())
    }

    /// Defers a signal that came between the deputy's fork and the body's: it is sent again when
    /// the child exists.
    pub(crate) fn hold_back(&mut self, thread: &Thread) -> Result<()> {
        let info = thread.outer.signal_info()?;
        lock(&thread.held_back).push(Sent::Signal(info));
        self.resume(thread.outer, Resume::Run)
    }

    /// Undoes the interruption of a forwarded call that no worker had received yet: the signal came
    /// before the call. A call that had begun before a migration counts as interrupted all the same.
    pub(crate) fn undo_early_interruption(thread: &Thread) -> Result<()> {
        let outer = thread.outer;
        let mut regs = outer.registers()?;
        let begun = lock(&thread.state).begun;
        if let Some(regs) = begun.and_then(|call| call.interrupted(regs)) {
            return outer.set_registers(&regs);
        }
        if regs.rax as i64 != ERESTARTSYS
            || (regs.orig_rax as i64) < 0
            || lock(&thread.state).restarting
        {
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
                signals::forget_taken(&self.supervisor.threads, &thread.process, set);
            }
        }
        let Some(signal) = i32::try_from(signal).ok().filter(|n| (1..=64).contains(n)) else {
            return Ok(true);
        };
        match signals::take_incoming(&thread.process, thread.tid, signal) {
            Some(info) if at != 0 => {
                // Ignore the error: the kernel could write there a moment ago.
                let _ = thread.memory().write(at, &info);
            }
            None if thread.process.holds(signal) => {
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
                self.end_suspension(&thread)?;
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
        self.sent.insert(pid, seq);
        self.waiting.entry(pid).or_default().push((tid, sent));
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
        let Some(process) = process.filter(|process| !process.silent.load(Ordering::SeqCst)) else {
            // The body is about to be made.
            return;
        };
        let mut executing = lock(&process.executing);
        if executing.threads > 0 {
            executing.is_awaited = true;
            // Report the signal now: the result of the call must not wait for it.
            return process.signal_sent(seq);
        }
        self.deliver_waiting(&process);
    }

    /// Keeps the signals that a body has not received for the next program of its process.
    pub(crate) fn take_back_signals(&mut self, process: &Process) {
        let left = std::mem::take(&mut *lock(&process.incoming));
        let waiting = self.waiting.entry(process.pid).or_default();
        waiting.splice(..0, left.into_iter().map(|i| (0, Sent::Signal(i.info))));
    }

    /// Returns them to home, where that program runs.
    pub(crate) fn return_signals(&mut self, process: &Process) {
        self.take_back_signals(process);
        for (_, sent) in self.waiting.remove(&process.pid).unwrap_or_default() {
            if let Sent::Signal(_) = sent {
                let (pid, signal) = (process.pid, sent.signal());
                self.tell(&ToHome::Undelivered { pid, signal });
            }
        }
    }

    /// Sends into the body the signals that home has sent for the process.
    pub(crate) fn deliver_waiting(&mut self, process: &Arc<Process>) {
        for (tid, sent) in self.waiting.remove(&process.pid).unwrap_or_default() {
            if (1..=64).contains(&sent.signal()) {
                signals::inject_from_home(&self.supervisor, process, tid, &sent);
            }
        }
        if let Some(seq) = self.sent.get(&process.pid) {
            process.signal_sent(*seq);
        }
    }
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
    Word,
}

fn origin(thread: &Thread, signal: i32) -> Result<Origin> {
    let (process, info) = (&thread.process, thread.outer.signal_info()?);
    if !signals::is_plain(&info) {
        return Ok(Origin::Here);
    }
    // Signals of the runtime come from outside the namespace, which shows as pid 0.
    let sent = (info.sender() == 0).then(|| signals::take_incoming(process, thread.tid, signal));
    Ok(match sent.flatten() {
        Some(info) => Origin::Sent(info),
        // The guest may also have sent it itself, before such signals stayed pending at home.
        None if process.holds(signal) => Origin::Word,
        None => Origin::Here,
    })
}

/// Whether the details of a signal at address `at` are those of a stranger's.
fn is_from_outside_at(thread: &Thread, at: u64) -> bool {
    let mut info = [0; 128];
    thread.memory().read(at, &mut info).is_ok() && strangers::is_from_outside(&info)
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
        let info = signals::take_at_home(&thread, signal);
        asking.inbox.send(Order::Taken {
            outer: thread.outer,
            received,
            info,
        });
    }));
}
