//! Processes that a signal is about to end with a core file, core(5). Only at home is the directory for
//! it, and the program that home's kernel may hand it to: so the process migrates home with the
//! signal pending, and ends there. Home decides, because most processes leave no core file.
//!
//! A signal whose handler would run on a stack in a paged object is received at home in the same way.

use std::sync::Arc;

use image::process_state::fatal_signals;
use protocol::messages::control::ToHome;
use reasons::Reason;
use sys::ptrace;
use sys::ptrace::SignalFields;

use super::requests::Waiter;
use crate::guest::Thread;
use crate::handlers::paged_memory;
use crate::host_tid::HostTid;
use crate::signals::Incoming;
use crate::tracer::{Result, Tracer};

impl Tracer {
    /// A thread is about to receive `signal`, whose details are in place. If that would leave a
    /// core file the thread stays stopped until home has decided: the result is true.
    pub(crate) fn divert_crash(&mut self, thread: &Arc<Thread>, signal: i32) -> Result<bool> {
        let body = thread.process.body;
        match fatal_signals::dumps_core(thread.outer.raw(), signal) {
            true => self.receive_at_home(thread, ToHome::Crashed { body }),
            false => Ok(false),
        }
    }

    /// As [`Self::divert_crash`], for a signal with a handler: the kernel here would not wait for a page of the
    /// stack that is on another node.
    pub(crate) fn divert_paged_stack(&mut self, thread: &Thread) -> Result<bool> {
        /// Enough for a signal frame with the largest registers.
        const FRAME_BYTES: u64 = 16 << 10;
        if thread.process.memory.apart().is_none() {
            return Ok(false);
        }
        let frame = thread.outer.registers()?.rsp.saturating_sub(FRAME_BYTES);
        if !paged_memory::is_paged(thread, frame, FRAME_BYTES) {
            return Ok(false);
        }
        let body = thread.process.body;
        let reason = Reason::PagedStack;
        self.receive_at_home(thread, ToHome::AskReturn { body, reason })
    }

    /// Keeps a thread stopped before its signal and sends home `request`, unless the process cannot migrate.
    fn receive_at_home(&mut self, thread: &Thread, request: ToHome) -> Result<bool> {
        if self.obstacle(&thread.process).is_some() {
            return Ok(false);
        }
        self.request(
            &thread.process,
            request,
            Waiter::Signal(thread.outer, thread.outer.signal_info()?),
        );
        Ok(true)
    }

    /// Sends thread `outer` a signal again that it was to receive at home.
    pub(crate) fn send_again(&self, outer: HostTid, info: ptrace::SignalInfo) {
        let signal = info.signal();
        if let Some(thread) = self.thread(outer) {
            let tid = thread.tid;
            thread
                .process
                .signals
                .keep_details([Incoming { tid, signal, info }]);
            // ESRCH: it has been killed.
            let _ = ptrace::tgkill(thread.process.outer.raw(), outer.raw(), signal);
        }
    }
}
