//! rt_sigaction(2): the body has the handler. Home must know which signals are ignored, and the
//! flags of SIGCHLD.

use image::deputy::CHILD_FLAGS;
use syscalls::memory::GuestMemory;
use zerocopy::IntoBytes;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest_memory::{Literal, OWN};
use crate::own_calls::SET_ACTION;
use crate::signals::Disposition;

pub(super) fn set(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, args) = (call.thread, call.args);
    let [signal, new, _, set_bytes, ..] = *args;
    let settable = (1..=64).contains(&signal)
        && ![libc::SIGKILL as u64, libc::SIGSTOP as u64].contains(&signal);
    // The kernel here refuses anything else, and home must not be told.
    if new == 0 || !settable || set_bytes != 8 {
        return Verdict::Native;
    }
    let Ok([handler, flags, _, _]) = thread.memory().read_words(new) else {
        return Verdict::Native;
    };
    let now = Disposition::of(handler);
    let ignored = now == Disposition::Ignored;
    let mut differs = thread
        .process
        .signals
        .set_disposition(signal as i32, handler, flags);
    // The kernel drops pending signals when they become ignored: home must do so with those that
    // are pending there.
    differs |= thread.process.signals.holds(signal as i32) && now != Disposition::Handled;
    if differs {
        let handler = if ignored {
            libc::SIG_IGN
        } else {
            libc::SIG_DFL
        };
        let child_flags = if signal == libc::SIGCHLD as u64 {
            flags & CHILD_FLAGS
        } else {
            0
        };
        let mirrored = [handler as u64, child_flags, 0, 0];
        let (args, memory) = ([signal, OWN, 0, 8, 0, 0], Literal(mirrored.as_bytes()));
        if let Verdict::Gone = worker.internal_call(thread, &SET_ACTION, &args, &memory) {
            return Verdict::Gone;
        }
    }
    // Another thread may change the memory meanwhile: that concerns only this guest.
    Verdict::Native
}
