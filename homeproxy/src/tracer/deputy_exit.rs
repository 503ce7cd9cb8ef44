//! The end of a body: its deputy ends in the same way.

use std::sync::Arc;
use std::time::Duration;

use reasons::Reason;
use sys::ptrace;
use sys::stub;
use sys::thread::SMALL_STACK_BYTES;
use sys::window::{Call, Slot};

use super::resume::Resume;
use super::{Result, Tracer};
use crate::delegations::write_errors;
use crate::process::deputy::{DeputyThread, GONE};
use crate::process::inbox::Order;
use crate::process::tracee::Ending;
use crate::recovery::output_writer::OutputWriter;

/// Longest time that a process which a signal has ended waits for its held output.
const KILLED_WAIT: Duration = Duration::from_secs(1);

impl Tracer {
    /// Ends a deputy when `writer` has written its last output.
    pub(crate) fn end_after_output(
        &mut self,
        pid: i32,
        wait_status: i32,
        writer: Arc<OutputWriter>,
    ) -> Result<()> {
        let (job, leader) = (Arc::clone(&self.job), self.job.deputies.thread(pid));
        let wait = move || {
            let is_there = || leader.as_ref().is_some_and(|of| !job.deputies.is_gone(of));
            while !writer.wait(KILLED_WAIT) && libc::WIFEXITED(wait_status) && is_there() {}
            if is_there() {
                job.inbox.order(Order::End { pid, wait_status });
            }
        };
        match sys::thread::spawn("last-output", SMALL_STACK_BYTES, wait) {
            Ok(_) => Ok(()),
            Err(_) => self.end(pid, wait_status),
        }
    }

    /// Ends a deputy in the same way as its body.
    pub(crate) fn end(&mut self, pid: i32, wait_status: i32) -> Result<()> {
        let Some(tracee) = self.tracees.get_mut(&pid) else {
            return Ok(());
        };
        let Some(thread) = tracee.thread.clone() else {
            return Ok(());
        };
        let ending = if libc::WIFSIGNALED(wait_status) {
            Ending::Signal(libc::WTERMSIG(wait_status))
        } else if wait_status == 0 && thread.deputy.write_errors.has_any() {
            Ending::Code(write_errors::STATUS)
        } else {
            Ending::Code(libc::WEXITSTATUS(wait_status))
        };
        if let Ending::Signal(libc::SIGKILL) = ending {
            return ptrace::kill(pid, libc::SIGKILL);
        }
        if let Ending::Signal(signal) = ending {
            tracee.own_signal = Some(signal);
        }
        if self.processes.recall(pid).is_some() {
            // The thread's signals are deferred: release them first, and end it at its next stop.
            tracee.ending = Some(ending);
            return self.stay_on_host(pid, &Reason::Ended);
        }
        if let Some(mut slot) = thread.slot.try_lock()
            && !thread.place.window.is_busy(thread.slot_index)
        {
            let calls = ending_calls(ending, pid, &thread, &mut slot);
            slot.post(&calls);
            return Ok(());
        }
        tracee.ending = Some(ending);
        ptrace::interrupt(pid)
    }

    /// Ends a stopped thread of a deputy, whatever call it is in.
    pub(crate) fn end_at_stop(
        &mut self,
        tid: i32,
        thread: &DeputyThread,
        ending: Ending,
    ) -> Result<()> {
        let mut regs = ptrace::registers(tid)?;
        regs.orig_rax = u64::MAX;
        let (nr, code) = match ending {
            Ending::Code(code) => (libc::SYS_exit_group, code),
            Ending::Thread => (libc::SYS_exit, 0),
            Ending::Signal(signal) => {
                if thread.place.window.is_busy(thread.slot_index) {
                    // The thread's call is over.
                    regs.rip = thread.place.address;
                    regs.r13 = u64::from(thread.place.window.request(thread.slot_index));
                    ptrace::set_registers(tid, &regs)?;
                    thread.finish(GONE);
                }
                let pid = thread.deputy.pid;
                if let Some(tracee) = self.tracees.get_mut(&tid) {
                    tracee.own_signal = Some(signal);
                }
                match thread.slot.try_lock() {
                    Some(mut slot) => {
                        let calls = ending_calls(ending, pid, thread, &mut slot);
                        slot.post(&calls);
                    }
                    // The thread's lane is about to release the slot.
                    None => self.job.inbox.order(Order::End {
                        pid,
                        wait_status: signal,
                    }),
                }
                return self.resume(tid, Resume::Run);
            }
        };
        regs.rip = thread.place.address + stub::calling_offset() - 2;
        regs.rax = nr as u64;
        regs.rdi = code as u64;
        ptrace::set_registers(tid, &regs)?;
        self.resume(tid, Resume::Run)
    }

    pub(crate) fn end_thread(&mut self, tid: i32) -> Result<()> {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return Ok(());
        };
        let Some(thread) = tracee.thread.clone() else {
            return Ok(());
        };
        if thread.place.window.is_busy(thread.slot_index) {
            tracee.ending = Some(Ending::Thread);
            return ptrace::interrupt(tid);
        }
        match thread.slot.try_lock() {
            Some(mut slot) => {
                let calls = ending_calls(Ending::Thread, tid, &thread, &mut slot);
                slot.post(&calls);
            }
            // The thread's lane has sent the last answer, and is about to release the slot.
            None => self.job.inbox.order(Order::EndThread { tid }),
        }
        Ok(())
    }
}

/// Returns the calls by which an idle deputy ends itself. A signal that it ignores gets its default
/// action first: it may have killed the body all the same, as a fault does.
fn ending_calls(ending: Ending, pid: i32, thread: &DeputyThread, slot: &mut Slot) -> Vec<Call> {
    match ending {
        Ending::Code(code) => vec![Call::new(libc::SYS_exit_group, &[code as u64])],
        Ending::Thread => vec![Call::new(libc::SYS_exit, &[0])],
        Ending::Signal(signal) => {
            let data = slot.data();
            data[..32].fill(0);
            data[32..40].copy_from_slice(&(1u64 << (signal - 1)).to_ne_bytes());
            let action = thread.place.address + slot.data_offset();
            let signal = signal as u64;
            let how = libc::SIG_UNBLOCK as u64;
            vec![
                Call::new(libc::SYS_rt_sigaction, &[signal, action, 0, 8]),
                Call::new(libc::SYS_rt_sigprocmask, &[how, action + 32, 0, 8]),
                Call::new(libc::SYS_tgkill, &[pid as u64, pid as u64, signal]),
            ]
        }
    }
}
