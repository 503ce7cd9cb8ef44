//! A call's way through the [`recovery`](crate::recovery) of its process.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use protocol::messages::calls::GONE;
use sys::errno::ERESTARTNOINTR;
use sys::thread::RankedGuard;
use sys::window::Mailbox;

use super::Server;
use crate::inbox;
use crate::process::deputy::DeputyThread;
use crate::recovery::{Admission, Pending, Request};

/// Interval at which a call that waits for a snapshot orders it again: its process may have been unable to stop.
const ORDER_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which a call that waits for earlier output checks whether it has been interrupted.
const OUTPUT_INTERVAL: Duration = Duration::from_millis(10);

impl Server<'_> {
    /// Locks the mailbox of `thread` for request `number`. An error is the result of a call that is not executed now.
    pub(super) fn admit<'t>(
        &self,
        request: &mut Request<'_>,
        thread: &'t DeputyThread,
        number: u64,
    ) -> (RankedGuard<'t, Mailbox>, Result<Option<Pending>, i64>) {
        let deputy = &thread.deputy;
        if request.may_wait {
            deputy.recovery().await_ending(deputy.pid, request.call);
        }
        loop {
            let mut mailbox = thread.own_mailbox();
            if thread.is_over.load(SeqCst) {
                return (mailbox, Err(GONE));
            }
            let find = |file: &_| self.job.mapped.find(file);
            let writer = match deputy.recovery().admit(deputy.subject(), request, &find) {
                Admission::Now(pending) => return (mailbox, Ok(pending)),
                Admission::Never => return (mailbox, Err(GONE)),
                Admission::Held(result) => return (mailbox, Err(result)),
                _ if thread.interrupt.load(SeqCst) == number => {
                    // The answer has the call's buffers as they came.
                    if !request.call.wants_own_mapping() {
                        let base = thread.place.address + mailbox.data_offset();
                        request.call.place(mailbox.data(), base);
                    }
                    return (mailbox, Err(ERESTARTNOINTR));
                }
                Admission::AfterSnapshot => None,
                Admission::AfterOutput(writer) => Some(writer),
            };
            drop(mailbox);
            match writer {
                Some(writer) if writer.wait(OUTPUT_INTERVAL) => {}
                Some(_) if self.job.deputies.is_gone(thread) => {
                    return (thread.own_mailbox(), Err(GONE));
                }
                Some(_) => {}
                None => {
                    let (call, tid) = (request.call, thread.tid);
                    let name = syscalls::row(call.nr).map_or("a call", |row| row.name);
                    tracing::debug!(
                        "{name}({:#x}) of thread {tid} waits for a snapshot",
                        call.args[0]
                    );
                    request.may_wait = self.await_interruption(thread, number);
                }
            }
        }
    }

    /// Waits until the host interrupts a request, as it does to take the snapshot. Returns `false` if it will not.
    fn await_interruption(&self, thread: &DeputyThread, request: u64) -> bool {
        let is_interrupted = || thread.interrupt.load(SeqCst) == request;
        while !is_interrupted() {
            let tid = thread.tid;
            self.job
                .inbox
                .request(inbox::Request::Snapshot { tid, request });
            let recovery = thread.deputy.recovery();
            if !recovery.wait(ORDER_INTERVAL, is_interrupted) || self.job.deputies.is_gone(thread) {
                return false;
            }
        }
        true
    }

    /// Records the `result` of an admitted call, whose output is still in `mailbox`.
    pub(super) fn record(
        &self,
        admitted: (&Request<'_>, Pending),
        thread: &DeputyThread,
        mailbox: &mut Mailbox,
        result: i64,
    ) {
        let (deputy, call) = (&thread.deputy, admitted.0.call);
        let response = || {
            let mut response = Vec::new();
            if !call.wants_own_mapping() {
                call.collect(result, mailbox.data(), &mut response);
            }
            (!thread.is_below_low_water.load(SeqCst)).then_some(response)
        };
        let outcome = (result, response);
        deputy
            .recovery()
            .record(deputy.subject(), admitted, outcome, &|file| {
                self.job.mapped.find(file)
            });
    }
}
