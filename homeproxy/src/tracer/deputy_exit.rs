//! The end of a body: its deputy ends in the same way.

use std::sync::atomic::Ordering::SeqCst;

use protocol::messages::calls::GONE;
use reasons::Reason;
use sys::ptrace;
use sys::stub;
use sys::window::{Call, Mailbox};

use super::resume::Resume;
use super::{Event, Result, Tracer};
use crate::inbox::Order;
use crate::process::deputy::DeputyThread;
use crate::process::write_errors;
use crate::tracer::tracee::Ending;

impl Tracer {
    /// Accounts for the body of process `pid`, and ends its deputy if there is a `wait_status`.
    pub(super) fn body_ended(&mut self, pid: i32, wait_status: Option<i32>) {
        self.tell(Event::Ending { pid });
        self.body_is_over(pid);
        if let Some(status) = wait_status {
            self.then(pid, move |tracer| tracer.end(pid, status));
        }
    }

    /// Ends a deputy in the same way as its body.
    pub(super) fn end(&mut self, pid: i32, wait_status: i32) -> Result<()> {
        if self.show_peak(pid, wait_status) {
            return Ok(());
        }
        self.watch_parent(pid);
        let Some(tracee) = self.tracees.get_mut(&pid) else {
            return Ok(());
        };
        let Some(thread) = tracee.thread.clone() else {
            return Ok(());
        };
        let ending = if thread.deputy.has_lost_store.load(SeqCst) {
            Ending::Signal(libc::SIGBUS)
        } else if libc::WIFSIGNALED(wait_status) {
            Ending::Signal(libc::WTERMSIG(wait_status))
        } else if wait_status == 0 && self.job.write_errors.is_untold(pid) {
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
            self.stay_on_host(pid, &Reason::Ended);
            return Ok(());
        }
        if let Some(mut mailbox) = thread.mailbox.try_lock()
            && !thread.is_in_call()
        {
            let calls = ending_calls(ending, pid, &thread, &mut mailbox);
            mailbox.post(&calls);
            return Ok(());
        }
        tracee.ending = Some(ending);
        self.ask_to_stop(pid);
        Ok(())
    }

    /// Ends a stopped thread of a deputy, whatever call it is in.
    pub(super) fn end_at_stop(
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
                if thread.is_in_call() {
                    // The thread's call is over.
                    regs.rip = thread.place.address;
                    regs.r13 = u64::from(thread.place.window.request(thread.mailbox_index));
                    ptrace::set_registers(tid, &regs)?;
                    thread.finish(GONE);
                }
                let pid = thread.deputy.pid;
                if let Some(tracee) = self.tracees.get_mut(&tid) {
                    tracee.own_signal = Some(signal);
                }
                match thread.mailbox.try_lock() {
                    Some(mut mailbox) => {
                        let calls = ending_calls(ending, pid, thread, &mut mailbox);
                        mailbox.post(&calls);
                    }
                    // The thread's lane is about to release the mailbox.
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

    /// Ends one thread of a deputy.
    pub(super) fn end_thread(&mut self, tid: i32) {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return;
        };
        let Some(thread) = tracee.thread.clone() else {
            return;
        };
        if thread.is_in_call() {
            tracee.ending = Some(Ending::Thread);
            return self.ask_to_stop(tid);
        }
        match thread.mailbox.try_lock() {
            Some(mut mailbox) => {
                let calls = ending_calls(Ending::Thread, tid, &thread, &mut mailbox);
                mailbox.post(&calls);
            }
            // The thread's lane has sent the last answer, and is about to release the mailbox.
            None => self.job.inbox.order(Order::EndThread { tid }),
        }
    }
}

/// Returns the calls by which an idle deputy ends itself. A signal that it ignores gets its default
/// action first: it may have killed the body all the same, as a fault does.
fn ending_calls(
    ending: Ending,
    pid: i32,
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
) -> Vec<Call> {
    match ending {
        Ending::Code(code) => vec![Call::new(libc::SYS_exit_group, &[code as u64])],
        Ending::Thread => vec![Call::new(libc::SYS_exit, &[0])],
        Ending::Signal(signal) => {
            let data = mailbox.data();
            data[..32].fill(0);
            data[32..40].copy_from_slice(&(1u64 << (signal - 1)).to_ne_bytes());
            let action = thread.place.address + mailbox.data_offset();
            let signal = signal as u64;
            let how = libc::SIG_UNBLOCK as u64;
            vec![
                // A core file of the deputy would not have the program's memory.
                Call::new(libc::SYS_prctl, &[libc::PR_SET_DUMPABLE as u64, 0]),
                Call::new(libc::SYS_rt_sigaction, &[signal, action, 0, 8]),
                Call::new(libc::SYS_rt_sigprocmask, &[how, action + 32, 0, 8]),
                Call::new(libc::SYS_tgkill, &[pid as u64, pid as u64, signal]),
            ]
        }
    }
}
