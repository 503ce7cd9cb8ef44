//! signalfd(2), timer_create(2), rt_sigpending(2): signals that stay pending at home until the body
//! takes them.
//!
//! From such a call on, its signals stay pending at home, where the signalfd sees them and the
//! timer counts its overruns.

use protocol::messages::control::HELD_MAX;
use reasons::HomeCall;
use sys::ptrace::SignalFields;
use syscalls::memory::GuestMemory;
use syscalls::row::Row;

use super::exec::push_signal;
use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{Literal, OWN, Scratch};
use crate::own_calls::{PENDING, QUEUE_PROCESS_SIGNAL};
use crate::signalling;
use crate::signals::{self, Incoming};

/// Forwards a call that may make further signals stay pending at home.
pub(super) fn hold(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    if i64::from(row.nr) == libc::SYS_timer_create && is_cpu_clock(args[0] as i32) {
        // The deputy cannot have this timer: it would measure its own CPU time, not the body's.
        return worker.migrate_home(
            thread,
            HomeCall::described("timer_create", "timer_create of CPU time"),
        );
    }
    let verdict = worker.forward(thread, row, args);
    // Home defers these signals from before the call on, whatever the result.
    let Verdict::Answer(_) = verdict else {
        return verdict;
    };
    let set = wanted(thread, row, args) & HELD_MAX;
    let process = &thread.process;
    if !process.signals.hold(set) {
        return verdict;
    }
    // Signals that are pending in the body already are sent to the deputy.
    for incoming in signalling::take_pending(worker.supervisor.sender_uid.first(), thread, set) {
        if !push(worker, thread, &incoming) {
            return Verdict::Gone;
        }
    }
    verdict
}

/// Whether a clock measures the CPU time of a process or thread. Negative ids stand for the clock
/// of a process, a thread or a descriptor.
fn is_cpu_clock(clock: i32) -> bool {
    const KIND: i32 = 3;
    const DESCRIPTOR: i32 = 3;
    matches!(
        clock,
        libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID
    ) || clock < 0 && clock & KIND != DESCRIPTOR
}

/// Signals of a signalfd or timer.
fn wanted(thread: &Thread, row: &Row, args: &[u64; 6]) -> u64 {
    let nr = i64::from(row.nr);
    let mut bytes = [0; 16];
    let bytes = &mut bytes[..image::interrupted_calls::signal_sources::bytes_of(nr)];
    if args[1] == 0 {
        return image::interrupted_calls::signal_sources::signals_of(nr, None);
    }
    match thread.memory().read(args[1], bytes) {
        Ok(()) => image::interrupted_calls::signal_sources::signals_of(nr, Some(bytes)),
        // Another thread has unmapped the set meanwhile.
        Err(_) => 0,
    }
}

/// Sends a signal that was pending in the body to the deputy.
fn push(worker: &mut Worker, thread: &Thread, incoming: &Incoming) -> bool {
    let verdict = match incoming.info.code() {
        libc::SI_TKILL => push_signal(worker, thread, incoming),
        _ => {
            // Only under its own id may a thread name another sender. The signal is for its process all the same.
            let args = [thread.tid as u64, incoming.signal as u64, OWN, 0, 0, 0];
            let memory = Literal(&incoming.info);
            worker.internal_call(thread, &QUEUE_PROCESS_SIGNAL, &args, &memory)
        }
    };
    !matches!(verdict, Verdict::Gone)
}

/// rt_sigpending(2): signals that are pending at home, and those that are pending only here.
pub(super) fn pending(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, args) = (call.thread, call.args);
    let held = thread.process.signals.held();
    if held == 0 || args[1] > 8 {
        return Verdict::Native;
    }
    let memory = Scratch::new(0u64);
    match worker.internal_call(thread, &PENDING, &[OWN, 8, 0, 0, 0, 0], &memory) {
        Verdict::Answer(0) => {}
        other => return other,
    }
    let Some(sets) = signals::sets(thread.outer) else {
        return Verdict::Gone;
    };
    let there = memory.into_inner() & held;
    let all = there | sets.pending & sets.blocked & !held;
    match thread
        .memory()
        .write(args[0], &all.to_le_bytes()[..args[1] as usize])
    {
        Ok(()) => Verdict::Answer(0),
        Err(_) => Verdict::error(libc::EFAULT),
    }
}
