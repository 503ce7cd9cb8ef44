//! sendmmsg(2), recvmmsg(2): messages that do not fit into one call to home are forwarded in
//! further calls.

use image::interrupted_calls;
use image::interrupted_calls::mmsg;
use syscalls::GuestMemory;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::signals;

pub(crate) fn exchange(worker: &mut Worker, call: Syscall) -> Verdict {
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
                    && !signals::is_due(thread, None)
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

/// Sends the rest of the last of the `done` messages of a call, if a stream has taken only a part of it. Returns
/// whether no part is missing.
pub(crate) fn complete_last(
    worker: &mut Worker,
    thread: &Thread,
    nr: u32,
    args: &[u64; 6],
    done: u64,
) -> bool {
    let read = interrupted_calls::memory_of(thread.outer.raw());
    let partial = || mmsg::Last::if_partial(nr, args, done, &read);
    let (Some(last), Some(sendmsg)) = (partial(), syscalls::row(libc::SYS_sendmsg as u32)) else {
        return true;
    };
    let message = [args[0], last.at, args[3], 0, 0, 0];
    let Verdict::Answer(sent @ 0..) =
        worker.forward_rest(thread, sendmsg, &message, last.sent.into())
    else {
        return false;
    };
    let sent = (sent as u32).to_le_bytes();
    thread.memory().write(last.count_at(), &sent).is_ok() && partial().is_none()
}
