//! sendmmsg(2), recvmmsg(2): messages that do not fit into one call to home are forwarded in
//! further calls.

use image::interrupted_calls;
use image::interrupted_calls::mmsg;

use crate::call::{Syscall, Verdict};
use crate::forwarding::partial_message::complete_last;
use crate::forwarding::worker::Worker;
use crate::signalling;

pub(super) fn exchange(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let (mut rest, mut done) = (*args, 0);
    loop {
        match worker.forward(thread, row, &rest) {
            Verdict::Answer(count) if count > 0 => {
                done += count;
                // Home has received fewer messages than there was room for, and knows why.
                let was_all = i64::from(row.nr) == libc::SYS_sendmmsg
                    || count as u64 == worker.sent_argument(2);
                let read = interrupted_calls::memory_of(thread.outer.raw());
                let is_left =
                    || interrupted_calls::of_transfer(row.nr, args, done, &read).is_some();
                let goes_on = was_all
                    && is_left()
                    && !thread.process.is_leaving()
                    && !signalling::is_due(thread, None)
                    && complete_last(worker, thread, row.nr, args, done as u64)
                    && is_left();
                if !goes_on {
                    return Verdict::Answer(done);
                }
                mmsg::skip(&mut rest, count as u64);
            }
            // Report the messages that are complete; the next call finds the error.
            Verdict::Answer(_) if done > 0 => return Verdict::Answer(done),
            other => return other,
        }
    }
}
