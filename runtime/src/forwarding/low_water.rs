//! The low-water mark of a descriptor at home, for [`image::interrupted_calls::low_water`].

use image::interrupted_calls::low_water::asked;
use image::interrupted_calls::memory_of;

use crate::forwarding::own_calls::GET_TERMINAL;
use crate::forwarding::receive_all;
use crate::forwarding::remote_call::{Verdict, Worker};
use crate::forwarding::socket_timeout::option;
use crate::guest::Thread;
use crate::guest_memory::{OWN, Scratch};

/// Offset of `VMIN` in `struct termios`.
const MINIMUM_AT: usize = std::mem::offset_of!(libc::termios, c_cc) + libc::VMIN;

/// Returns the mark up to which a read continues that home has found cut short, if its descriptor has one.
pub(crate) fn mark(worker: &mut Worker, thread: &Thread, nr: u32, args: &[u64; 6]) -> Option<u64> {
    asked(nr, args, &memory_of(thread.outer.raw()))?;
    if let Some([mark, _]) = option(worker, thread, args[0], libc::SO_RCVLOWAT) {
        // An error of the socket is for the next read.
        let goes_on = receive_all::goes_on(worker, thread, nr, args);
        return Some(if goes_on { (mark as u32).into() } else { 0 });
    }
    let terminal = Scratch::new([0u8; 36]);
    let args = [args[0], libc::TCGETS as _, OWN, 0, 0, 0];
    match worker.internal_call(thread, &GET_TERMINAL, &args, &terminal) {
        Verdict::Answer(0) => Some(terminal.into_inner()[MINIMUM_AT].into()),
        _ => None,
    }
}
