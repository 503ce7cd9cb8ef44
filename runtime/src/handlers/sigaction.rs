//! rt_sigaction(2): the body has the handler. Home must know which signals are ignored, and the
//! flags of SIGCHLD.

use image::deputy::CHILD_FLAGS;
use syscalls::memory::GuestMemory;
use zerocopy::IntoBytes;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{Literal, OWN};
use crate::own_calls::SET_ACTION;
use crate::signals::Disposition;

/// Signals whose disposition has an effect at home at any time. Any other one stops the deputy even if that ignores it,
/// ptrace(2), and is passed on: home needs its disposition only for children and for the next program.
const ACT_AT_HOME: [i32; 4] = [libc::SIGCHLD, libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];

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
    if differs && defer(worker, thread, signal as i32, ignored) {
        return Verdict::Native;
    }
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

/// Lets home learn later that `signal` is ignored, or is no longer. Returns whether that is early enough. Many programs
/// ignore a signal for a moment, only to find out whether it was ignored before.
fn defer(worker: &Worker, thread: &Thread, signal: i32, is_ignored: bool) -> bool {
    let process = &thread.process;
    // Another thread may be executing a program. The parent of a child of vfork has dispositions of its own.
    (process.is_alone() || process.memory.is_borrowed() && !process.has_threads())
        && !ACT_AT_HOME.contains(&signal)
        && !process.signals.holds(signal)
        && worker
            .supervisor
            .files
            .delegations
            .with(|client| client.toggle_ignored(process.files.table(), signal, is_ignored))
}
