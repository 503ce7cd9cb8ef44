//! CPU time at home: what a process has used on hosts is added to the results of its calls.
//!
//! A process that has asked on a host gets a filter when it comes home, under which it stops at
//! such calls. Its children inherit it. No other process has one: but the calls of a parent around the
//! end of its child are [watched](super::watched_calls), and the kernel is shown each [peak of memory](peak).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use image::deputy::peak;
use sys::ptrace::{self, Registers};
use sys::seccomp::COUNTING_MARK;
use sys::thread::SMALL_STACK_BYTES;
use sys::window::Call;

use crate::inbox::Order;
use crate::process::kin;
use crate::tracer::resume::Resume;
use crate::tracer::tracee::{Tracee, Watched};
use crate::tracer::{Result, Step, Tracer};

/// Time for a lane to end the body's last call and release the mailbox.
const MAILBOX_RETRY: Duration = Duration::from_millis(1);
/// Calls of a parent that are watched after the end of a child. All of them would slow its every call, and a filter
/// would fail those of the debuggers that it starts.
const CALLS_AFTER_CHILD: u16 = 128;

impl Tracer {
    /// Handles a stop of a thread by a seccomp filter.
    pub(super) fn stopped_by_filter(&mut self, tid: i32) -> Result<()> {
        let regs = ptrace::registers(tid)?;
        let mut answer = None;
        if ptrace::event_message(tid)? != u64::from(COUNTING_MARK) {
            // A filter of the program itself, which has no tracer: seccomp(2), ENOSYS.
            answer = Some(-i64::from(libc::ENOSYS) as u64);
        } else if let Some(tracee) = self.tracees.get_mut(&tid) {
            if regs.orig_rax as i64 == libc::SYS_prctl {
                let args = [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8];
                answer = self.job.accounts.prctl(tracee.pid, tid, args);
            } else {
                // A deputy's call is for its body, which adds the time.
                tracee.asks_cpu_time = tracee.thread.is_none();
            }
        }
        if let Some(rax) = answer {
            let orig_rax = u64::MAX;
            ptrace::set_registers(
                tid,
                &Registers {
                    orig_rax,
                    rax,
                    ..regs
                },
            )?;
        }
        self.resume(tid, Resume::Run)
    }

    /// Corrects the result of a call that returns CPU time.
    pub(super) fn add_cpu_time(&mut self, tid: i32) -> Result<()> {
        self.add_to_result(tid)?;
        self.resume(tid, Resume::Run)
    }

    /// Corrects the result of a watched call, if that is a wait or asks for CPU time, and no filter has stopped it.
    pub(super) fn add_to_wait(&mut self, pid: i32, tid: i32, regs: &Registers) -> Result<()> {
        let calls = [
            libc::SYS_wait4,
            libc::SYS_waitid,
            libc::SYS_getrusage,
            libc::SYS_times,
        ];
        match calls.contains(&(regs.orig_rax as i64)) && !self.job.accounts.counts(pid) {
            true => self.add_to_result(tid),
            false => Ok(()),
        }
    }

    /// Corrects the result of a wait behind which a thread has stopped to be watched. A thread that gets the processor
    /// only after the end of its child finishes the wait first.
    pub(super) fn add_to_finished_wait(&mut self, tid: i32) -> Result<()> {
        let regs = ptrace::registers(tid)?;
        let reaps = match regs.orig_rax as i64 {
            libc::SYS_waitid => regs.r10 as i32 & libc::WNOWAIT == 0,
            call => call == libc::SYS_wait4,
        };
        // The usage of a child that is reaped is added only once, even if the wait itself was watched.
        match reaps && self.is_watched(tid) {
            true => self.add_to_wait(self.process_of(tid), tid, &regs),
            false => Ok(()),
        }
    }

    /// Watches the parent of process `child`, which ends, if that has used time on other nodes: the threads that wait
    /// for its usage, and the next calls of a program that may ask for the usage of all its children.
    pub(super) fn watch_parent(&mut self, child: i32) {
        let (parent, accounts) = (kin::parent(child), &self.job.accounts);
        if accounts.counts(parent)
            || self.deputy(parent).is_some()
            || !self.tracees.contains_key(&parent)
            || !accounts.has_time_elsewhere(child)
        {
            return;
        }
        accounts.open(parent);
        for tid in self.processes.threads_of(parent) {
            if waits_for_usage(tid) {
                self.watch_running(tid);
            }
        }
        let programs = &self.job.debuggers;
        let may_ask = match self.job.setup.tasks {
            Some(_) => !programs.only_reaps(parent),
            None => programs.asks_usage(parent),
        };
        if may_ask {
            self.watch_running(parent);
            if let Some(watched) =
                (self.tracees.get_mut(&parent)).and_then(|of| of.watched.as_mut())
            {
                watched.stops_left = Watched::stops_of(CALLS_AFTER_CHILD);
            }
        }
    }

    /// Has the kernel shown the peak of deputy `pid`, and its end with `wait_status` ordered again. Returns whether that is under way.
    pub(super) fn show_peak(&mut self, pid: i32, wait_status: i32) -> bool {
        let Some(peak_bytes) = self.job.accounts.unshown_peak(pid) else {
            return false;
        };
        let tracee = self.tracees.get(&pid);
        let can_call = |tracee: &&Tracee| !tracee.stopped && self.processes.recall(pid).is_none();
        let Some(thread) = tracee
            .filter(can_call)
            .and_then(|tracee| tracee.thread.clone())
        else {
            return false;
        };
        if thread.is_in_call() {
            self.interrupt(pid, thread.request.load(Ordering::SeqCst));
        }
        let is_in_use = thread.is_in_call() || thread.mailbox.try_lock().is_none();
        if is_in_use {
            let again = Step::of(pid, move |tracer| tracer.end(pid, wait_status));
            self.agenda.surely_at(Instant::now() + MAILBOX_RETRY, again);
            return true;
        }
        let (inbox, accounts) = (Arc::clone(&self.job.inbox), Arc::clone(&self.job.accounts));
        let show = move || {
            // If a lane has been faster, the end is only ordered again.
            if let Some(mut mailbox) = thread.mailbox.try_lock().filter(|_| !thread.is_in_call()) {
                peak::raise(pid, peak_bytes, |calls: &[Call]| {
                    mailbox.post(calls);
                    mailbox.wait(None);
                    // The first result tells if the batch has not been made.
                    let result = |index| u64::try_from(mailbox.result(index)).ok();
                    result(0).and(result(calls.len() - 1))
                });
                accounts.note_shown(pid, peak_bytes);
            }
            inbox.order(Order::End { pid, wait_status });
        };
        sys::thread::spawn("peak", SMALL_STACK_BYTES, show).is_ok()
    }

    fn add_to_result(&mut self, tid: i32) -> Result<()> {
        if let Some(pid) = self.tracees.get(&tid).map(|tracee| tracee.pid) {
            match self.job.accounts.add_to_result(pid, tid) {
                // The program has passed no buffer, or has taken it away.
                Err(error) if error.raw_os_error() == Some(libc::EFAULT) => {}
                added => added?,
            }
        }
        Ok(())
    }
}

/// Whether thread `tid` is blocked in a wait that has a buffer for the child's usage.
fn waits_for_usage(tid: i32) -> bool {
    let call = sys::proc_text::read(format!("/proc/{tid}/syscall")).unwrap_or_default();
    let mut words = call.split_whitespace();
    let argument = match words.next().and_then(|nr| nr.parse().ok()) {
        Some(libc::SYS_wait4) => 3,
        Some(libc::SYS_waitid) => 4,
        _ => return false,
    };
    words.nth(argument).is_some_and(|address| address != "0x0")
}
