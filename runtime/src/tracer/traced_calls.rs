//! Calls that are [traced](sys::seccomp::traced) because the kernel is older than Linux 5.19. The tracer hands each to a
//! worker, and leaves the thread as the answer to a notification would.

use std::sync::Arc;

use image::inject::{finish_call, finish_from_nowhere};
use sys::errno::RESTARTS;
use sys::ptrace::{Registers, SignalFields};
use sys::seccomp::Notification;

use super::resume::Resume;
use super::{Result, Tracer};
use crate::call::responder::Responder;
use crate::dispatch;
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::host_tid::HostTid;

/// The `si_code` of a stop by a filter.
const STOPPED_BY_FILTER: i32 = libc::SIGTRAP | libc::PTRACE_EVENT_SECCOMP << 8;

impl Tracer {
    pub(super) fn hand_to_worker(&self, thread: Arc<Thread>, call: Notification) {
        let supervisor = Arc::clone(&self.supervisor);
        self.supervisor.workers.run(Box::new(move || {
            let mut worker = Worker::new(Arc::clone(&supervisor));
            dispatch::serve(
                &mut worker,
                Responder::Traced(&supervisor.inbox, &thread),
                &call,
            );
        }));
    }

    /// Resumes thread `outer` with the `result` of its call; `None`: it makes the call.
    pub(super) fn respond(&mut self, outer: HostTid, result: Option<i64>) -> Result<()> {
        let is_waiting = outer.signal_info()?.code() == STOPPED_BY_FILTER;
        let Some(thread) = self.thread(outer).filter(|_| is_waiting) else {
            return Ok(());
        };
        let has_file = thread.mapping.lent().is_some();
        let restarts = result.is_some_and(|result| RESTARTS.contains(&result));
        let regs = match result {
            None if has_file => finish_from_nowhere(outer.raw())?,
            None => return self.resume(outer, Resume::Run),
            Some(result) => {
                let regs = Registers {
                    rax: result as u64,
                    ..outer.registers()?
                };
                outer.set_registers(&Registers {
                    orig_rax: u64::MAX,
                    ..regs
                })?;
                if !(restarts
                    || has_file
                    || self.owes_stop(outer)
                    || self.shortenings.is_running(outer.raw()))
                {
                    return self.resume(outer, Resume::Run);
                }
                // A restart, and the next stop, need the number of the call that was skipped.
                finish_call(outer.raw()).map(|_| regs)?
            }
        };
        thread.mapping.lend(None);
        thread.mapping.take_installed();
        outer.set_registers(&regs)?;
        self.shortenings.stopped(outer.raw())?;
        if restarts {
            // The kernel restarts a call only on its way to a signal or a stop.
            self.request_stop(outer);
        }
        self.resume(outer, Resume::Run)
    }
}
