//! ioctl(2) with a command that changes a terminal. The terminal stops the group of a background
//! process by SIGTTOU, except if the caller blocks or ignores that signal: home knows which signals
//! are ignored, but must be told for the call that it is blocked.

use crate::call::{Syscall, Verdict};
use crate::forwarding::terminal_signals;
use crate::forwarding::worker::Worker;
use crate::signals;

/// Whether a terminal checks its caller before it carries out this command, tty_ioctl(4).
pub(super) fn is_change(command: u64) -> bool {
    const TCSETS2: u32 = 0x402c_542b;
    const TCSETSF2: u32 = 0x402c_542d;
    let command = command as u32;
    (TCSETS2..=TCSETSF2).contains(&command)
        || [
            libc::TCSETS,
            libc::TCSETSW,
            libc::TCSETSF,
            libc::TCSETA,
            libc::TCSETAW,
            libc::TCSETAF,
            libc::TCSBRK,
            libc::TCSBRKP,
            libc::TCXONC,
            libc::TCFLSH,
            libc::TIOCSPGRP,
            libc::TIOCSETD,
            libc::TIOCSBRK,
            libc::TIOCCBRK,
        ]
        .contains(&(command as libc::Ioctl))
}

pub(super) fn change(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    if signals::blocked(thread.outer) & 1 << (libc::SIGTTOU - 1) == 0 {
        return worker.forward(thread, row, args);
    }
    match terminal_signals::mask(worker, thread, libc::SIG_BLOCK) {
        Verdict::Answer(0) => {}
        // It leaves: without the mask the terminal would stop it.
        other => return other,
    }
    let verdict = worker.forward(thread, row, args);
    match terminal_signals::mask(worker, thread, libc::SIG_UNBLOCK) {
        Verdict::Gone => Verdict::Gone,
        _ => verdict,
    }
}
