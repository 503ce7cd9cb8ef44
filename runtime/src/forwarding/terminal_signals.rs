//! Signals by which a terminal stops background processes, masked at home during a call.

use crate::call::Verdict;
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{Literal, OWN};
use crate::own_calls::SET_MASK;

/// Signals by which a terminal stops a process in the background.
const STOPS: u64 = 1 << (libc::SIGTTIN - 1) | 1 << (libc::SIGTTOU - 1);

/// Blocks (`SIG_BLOCK`) or unblocks (`SIG_UNBLOCK`) them in the thread's deputy.
pub(crate) fn mask(worker: &mut Worker, thread: &Thread, how: i32) -> Verdict {
    let memory = Literal(&STOPS.to_le_bytes());
    let args = [how as u64, OWN, 0, 8, 0, 0];
    worker.internal_call(thread, &SET_MASK, &args, &memory)
}
