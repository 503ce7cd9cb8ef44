//! The message of sendmmsg(2) that a stream has taken only a part of.

use image::interrupted_calls::{self, mmsg};
use syscalls::GuestMemory;

use super::worker::Worker;
use crate::call::Verdict;
use crate::guest::Thread;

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
