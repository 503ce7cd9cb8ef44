//! Sends signals into a body, to the thread that would natively receive them.

use std::sync::Arc;

use protocol::messages::control::ToHome;
use sys::proc_text::set_field;
use sys::ptrace::{self, SignalFields, SignalInfo};

use super::due::interrupt_if_due;
use crate::guest::current_call::TerminalSignal;
use crate::guest::{Process, Thread};
use crate::home::Home;
use crate::signals::{Disposition, FIRST_QUEUED, Incoming, Sent, bit, ends, sets};
use crate::supervisor::Supervisor;

/// `si_code` of signals that the kernel sends.
const SI_KERNEL: i32 = 0x80;

/// Whether a signal with these details is for the process, whichever thread of the deputy received
/// it: the deputy's threads have other masks than the body's, and while the process migrates some
/// block all signals before others do.
fn is_for_process(signal: i32, info: &SignalInfo) -> bool {
    match info.code() {
        libc::SI_USER => true,
        // The signal of a descriptor may be for the thread that owns the descriptor, fcntl(2).
        SI_KERNEL => signal != libc::SIGIO,
        code => signal == libc::SIGCHLD && code > 0,
    }
}

/// Sends a signal to thread `tid` of `process`. With 0 sends it to the process: to a thread that
/// does not block it, preferably the leader. Returns whether it ends the process.
pub(crate) fn inject(
    supervisor: &Supervisor,
    process: &Arc<Process>,
    tid: i32,
    sent: &Sent,
) -> bool {
    inject_first(supervisor, process, (tid, tid), sent)
}

/// Sends a signal that the deputy received in thread `tid`, or with 0 in its leader. A signal for
/// the process goes to that thread only if the thread does not block it: the kernel reports the end
/// of a child to the thread that has created it.
pub(crate) fn inject_from_home(
    supervisor: &Supervisor,
    process: &Arc<Process>,
    tid: i32,
    sent: &Sent,
) {
    let only = match sent {
        Sent::Signal(info) if is_for_process(sent.signal(), info) => 0,
        _ => tid,
    };
    inject_first(supervisor, process, (only, tid), sent);
}

/// Sends a signal to thread `tid`, or with 0 to the process, whose thread `first` is checked first.
fn inject_first(
    supervisor: &Supervisor,
    process: &Arc<Process>,
    (tid, first): (i32, i32),
    sent: &Sent,
) -> bool {
    let (signal, home) = (sent.signal(), &supervisor.home);
    let mut threads = supervisor.threads.of(process.pid);
    threads.sort_by_key(|thread| thread.tid != first);
    let mut receivers = process.signals.receivers();
    threads.retain(|thread| !receivers.has_exited(thread.outer));
    let tid = match threads.iter().any(|thread| thread.tid == tid) {
        true => tid,
        // As natively, a signal for a thread that has ended is lost.
        false
            if tid != 0 && matches!(sent, Sent::Signal(info) if info.code() == libc::SI_TKILL) =>
        {
            return false;
        }
        false => 0,
    };
    let candidates: Vec<(Arc<Thread>, u64)> = threads
        .into_iter()
        .filter(|t| tid == 0 || t.tid == tid)
        .filter_map(|t| sets(t.outer).map(|sets| (t, sets.blocked)))
        .collect();
    let open = |(thread, blocked): &(Arc<Thread>, u64)| {
        thread.call.mask().unwrap_or(*blocked) & bit(signal) == 0
    };
    let target = candidates.iter().find(|t| open(t));
    if target.is_none() && is_of_terminal(sent) && refuse_to_terminal(home, &candidates) {
        return false;
    }
    // The thread that is checked first takes a signal that it waits for, though it blocks it and another does not.
    let is_awaited = target.is_some()
        && candidates
            .first()
            .is_some_and(|t| !open(t) && t.0.call.awaited() & bit(signal) != 0);
    let target = target.filter(|_| !is_awaited);
    let disposition = process.signals.disposition(signal);
    let ignored = disposition.ignores(signal);
    let receiver = match target {
        Some((thread, _)) => Some(thread),
        None => candidates
            .first()
            .filter(|_| tid != 0 || is_awaited)
            .map(|(thread, _)| thread),
    };
    match sent {
        Sent::Signal(_) if target.is_some() && ignored && signal != libc::SIGCONT => return false,
        // A signal of this number is already pending: as in every kernel, this one is lost with its
        // details.
        Sent::Signal(_) if signal < FIRST_QUEUED && waits_already(process, receiver, signal) => {
            return false;
        }
        Sent::Signal(info) => {
            let info = *info;
            process
                .signals
                .keep_details([Incoming { tid, signal, info }]);
        }
        Sent::Notice(_) => {
            process.signals.hold(bit(signal));
        }
    }
    process.signals.count_arrival();
    let signalled = match receiver {
        Some(thread) => {
            receivers.sends(thread.outer, signal, tid == 0);
            ptrace::tgkill(process.outer.raw(), thread.outer.raw(), signal)
        }
        // All threads block the signal: it stays pending for the process.
        None => ptrace::kill(process.outer.raw(), signal),
    };
    drop(receivers);
    if signalled.is_err() {
        if let Sent::Signal(_) = sent {
            process.signals.forget_last_details();
        }
        return false;
    }
    process.disturb();
    let Some((thread, _)) = target else {
        // A thread may have unblocked the signal since the check.
        for (thread, _) in &candidates {
            interrupt_if_due(home, thread);
        }
        return false;
    };
    interrupt_if_due(home, thread);
    disposition == Disposition::Default && ends(signal)
}

/// Whether a terminal has sent this signal for a call from the background.
fn is_of_terminal(sent: &Sent) -> bool {
    matches!(sent, Sent::Signal(info) if sys::ptrace::is_of_terminal(info))
}

/// Handles a signal of a terminal that all threads block. Natively the call that caused it would
/// fail or be executed. So calls that wait at home are repeated, after home has been told that the
/// signal is blocked. Returns whether there are any.
fn refuse_to_terminal(home: &Home, threads: &[(Arc<Thread>, u64)]) -> bool {
    let mut are_any = false;
    for (thread, _) in threads {
        let noted = thread.call.note_terminal_signal();
        are_any |= noted != TerminalSignal::Unrelated;
        if let TerminalSignal::Interrupts(request) = noted {
            let tid = thread.tid;
            home.tell(&ToHome::Interrupt { tid, request });
        }
    }
    are_any
}

/// Whether `signal` is pending for this thread, or with `None` for its process.
fn waits_already(process: &Process, receiver: Option<&Arc<Thread>>, signal: i32) -> bool {
    let (outer, set) = match receiver {
        Some(thread) => (thread.outer, "SigPnd:"),
        // A stranger's signal does not count: the one that is sent now takes its place.
        None if !process.signals.is_sent(signal) => return false,
        None => (process.outer, "ShdPnd:"),
    };
    let status = sys::proc_text::status(outer.raw());
    let pending = set_field(&status, set);
    pending.unwrap_or(0) & bit(signal) != 0
}

/// A thread calls exit(2): passes the signals of its process that it blocks on to other threads. Returns `false` if
/// it has to receive one first.
pub(crate) fn prepare_exit(supervisor: &Supervisor, thread: &Thread) -> bool {
    let process = &thread.process;
    let mut receivers = process.signals.receivers();
    let chosen = receivers.for_process(thread.outer);
    let pending = chosen.and_then(|chosen| {
        let sets = sets(thread.outer)?;
        Some((sets.own & chosen, sets.blocked))
    });
    let (pending, blocked) = pending.unwrap_or_default();
    if pending & !blocked != 0 {
        return false;
    }
    receivers.exit(thread.outer);
    drop(receivers);
    for signal in (1..=64).filter(|signal| pending & bit(*signal) != 0) {
        let sent = process.signals.take_details(0, signal).map(Sent::Signal);
        if let Some(sent) = sent.or(process
            .signals
            .holds(signal)
            .then_some(Sent::Notice(signal)))
        {
            inject(supervisor, process, 0, &sent);
        }
    }
    true
}

/// Forgets the details of those signals of `set` that are not pending in `process` any more. Call
/// only from the thread that sends signals into bodies, so that none is in transit.
pub(crate) fn forget_taken(supervisor: &Supervisor, process: &Process, set: u64) {
    let threads = supervisor.threads.of(process.pid);
    let pending = threads.iter().filter_map(|thread| sets(thread.outer));
    let waiting = pending.fold(0, |all, sets| all | sets.pending);
    process.signals.forget_details(set & !waiting);
}
