//! Signals into the body.
//!
//! All signals for a guest arrive at its deputy, and home passes them on. The runtime sends a plain
//! signal into the body. At its delivery the tracer puts the original details in place. A signal
//! does not wake a thread that waits in a forwarded call, so the call is interrupted at home.

pub(crate) mod pending;
pub(crate) mod receivers;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol::Kind;
use protocol::messages::control::{MORE_SIGNALS, ToHome};
use sys::proc_text::set_field;
use sys::ptrace::SignalFields;
use sys::ptrace::{self, SignalInfo};
use sys::thread::lock;
use syscalls::marshal::Marshalled;

use crate::forwarding::own_calls::TAKE_DETAILS;
use crate::guest::Threads;
use crate::guest::{Disposition, Incoming, Process, Sent, TemporaryMask, Thread};
use crate::guest_memory::{OWN, Scratch};
use crate::home::Home;
use crate::supervisor::Supervisor;

use pending::bit;
pub(crate) use pending::{Sets, blocked, sets};

/// Whether the default action of `signal` is to do nothing, signal(7).
fn is_ignored_by_default(signal: i32) -> bool {
    matches!(signal, libc::SIGCHLD | libc::SIGURG | libc::SIGWINCH)
}

/// Whether a signal is pending that this thread does not block. `temporary` replaces the thread's
/// own mask.
pub(crate) fn is_due(thread: &Thread, temporary: Option<TemporaryMask>) -> bool {
    let Some(sets) = sets(thread.outer) else {
        return true;
    };
    let blocked = temporary.map_or(sets.blocked, |t| t.mask);
    sets.pending & !blocked != 0
}

/// Like [`is_due`], but only for signals that the runtime has sent: a stranger's will be discarded, perhaps in another thread.
pub(crate) fn is_sent_and_due(thread: &Thread) -> bool {
    let process = &thread.process;
    sets(thread.outer).is_none_or(|sets| {
        let due = sets.pending & !sets.blocked;
        (1..=64).any(|signal| due & bit(signal) != 0 && is_sent(process, signal))
    })
}

/// Whether the runtime has sent `signal`, and the body has not taken it yet.
fn is_sent(process: &Process, signal: i32) -> bool {
    let incoming = lock(&process.incoming);
    process.holds(signal) || incoming.iter().any(|sent| sent.signal == signal)
}

/// Returns whether a signal may be due that home does not know of, now that a call of this thread is under
/// way. A signal that was due before the call has been delivered before it, since the thread's mask
/// changes only between calls. So only signals that have arrived since the last check count, unless
/// the call waits with a mask of its own.
pub(crate) fn poll_arrivals(thread: &Thread, temporary: Option<TemporaryMask>) -> bool {
    let arrivals = thread.process.arrivals.load(Ordering::SeqCst);
    let looked = std::mem::replace(&mut lock(&thread.state).looked, arrivals);
    looked != arrivals || temporary.is_some() && !lock(&thread.process.incoming).is_empty()
}

/// Has [`poll_arrivals`] say yes for the next piece of a call: the last one may have ended before its interruption.
pub(crate) fn check_again(thread: &Thread) {
    lock(&thread.state).looked = 0;
}

/// Interrupts the call of a thread that waits at home, if a signal is due for the thread.
pub(crate) fn interrupt_if_due(home: &Home, thread: &Thread) {
    let state = lock(&thread.state);
    let (request, temporary) = (state.request, state.temporary);
    drop(state);
    let Some(request) = request else { return };
    if is_due(thread, temporary) {
        let tid = thread.tid;
        home.tell(&ToHome::Interrupt { tid, request });
    }
}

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
    let mut receivers = lock(&process.receivers);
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
    let open = |t: &(Arc<Thread>, u64)| {
        let state = lock(&t.0.state);
        let temporary = state.temporary.map(|temporary| temporary.mask);
        // A thread that migrated within such a call is still in it, even if it has not repeated the
        // call yet.
        let within = state.arrived.and_then(|call| call.mask);
        temporary.or(within).unwrap_or(t.1) & bit(signal) == 0
    };
    let target = candidates.iter().find(|t| open(t));
    if target.is_none() && is_of_terminal(sent) && refuse_to_terminal(home, &candidates) {
        return false;
    }
    // The thread that is checked first takes a signal that it waits for, though it blocks it and another does not.
    let is_awaited = target.is_some()
        && candidates
            .first()
            .is_some_and(|t| !open(t) && lock(&t.0.state).awaited & bit(signal) != 0);
    let target = target.filter(|_| !is_awaited);
    let disposition = lock(&process.dispositions).of[signal.clamp(0, 64) as usize];
    let ignored = match disposition {
        Disposition::Ignored => true,
        Disposition::Default => is_ignored_by_default(signal),
        Disposition::Handled => false,
    };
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
            lock(&process.incoming).push_back(Incoming { tid, signal, info });
        }
        Sent::Word(_) => {
            process.held.fetch_or(bit(signal), Ordering::SeqCst);
        }
    }
    process.arrivals.fetch_add(1, Ordering::SeqCst);
    crate::news::add();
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
            lock(&process.incoming).pop_back();
        }
        return false;
    }
    process.changed();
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
        let mut state = lock(&thread.state);
        // The terminal may send more signals until the call is repeated.
        are_any |= state.minds_terminal;
        let Some(request) = state.request else {
            continue;
        };
        are_any = true;
        if !std::mem::replace(&mut state.minds_terminal, true) {
            drop(state);
            let tid = thread.tid;
            home.tell(&ToHome::Interrupt { tid, request });
        }
    }
    are_any
}

/// First of the signals that are queued, signal(7): several of one number may be pending.
const FIRST_QUEUED: i32 = 32;

/// Whether RLIMIT_SIGPENDING limits a signal with this `si_code`. The kernel never refuses kill(2).
pub(crate) fn is_limited(signal: i32, code: i32) -> bool {
    signal >= FIRST_QUEUED && code != libc::SI_USER
}

/// Whether `signal` is pending for this thread, or with `None` for its process.
fn waits_already(process: &Process, receiver: Option<&Arc<Thread>>, signal: i32) -> bool {
    let (outer, set) = match receiver {
        Some(thread) => (thread.outer, "SigPnd:"),
        // A stranger's signal does not count: the one that is sent now takes its place.
        None if !is_sent(process, signal) => return false,
        None => (process.outer, "ShdPnd:"),
    };
    let status = sys::proc_text::status(outer.raw());
    let pending = set_field(&status, set);
    pending.unwrap_or(0) & bit(signal) != 0
}

/// Whether the default action of `signal` is to end the process, signal(7).
pub(crate) fn ends(signal: i32) -> bool {
    !is_ignored_by_default(signal)
        && !matches!(
            signal,
            libc::SIGCONT | libc::SIGSTOP | libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU
        )
}

/// Whether a signal has come from kill(2) or tgkill(2), as those of the runtime do.
pub(crate) fn is_plain(info: &SignalInfo) -> bool {
    matches!(info.code(), libc::SI_USER | libc::SI_TKILL)
}

/// Takes the details of `signal` at its delivery to thread `tid`, if the runtime has sent it.
pub(crate) fn take_incoming(process: &Process, tid: i32, signal: i32) -> Option<SignalInfo> {
    take_next(&mut lock(&process.incoming), tid, signal).map(|i| i.info)
}

/// Dequeues as the kernel does: what is pending for the thread precedes what is pending for its process.
pub(crate) fn take_next(
    incoming: &mut VecDeque<Incoming>,
    tid: i32,
    signal: i32,
) -> Option<Incoming> {
    let of = |tid| {
        incoming
            .iter()
            .position(|i| (i.tid, i.signal) == (tid, signal))
    };
    incoming.remove(of(tid).or_else(|| of(0))?)
}

/// Forgets the details of those signals of `set` that are not pending in the body any more. Call
/// only from the thread that sends signals into bodies, so that none is in transit.
pub(crate) fn forget_taken(threads: &Threads, process: &Process, set: u64) {
    let threads = threads.of(process.pid);
    let pending = threads.iter().filter_map(|t| sets(t.outer));
    let waiting = pending.fold(0, |all, sets| all | sets.pending);
    let taken = set & !waiting;
    lock(&process.incoming).retain(|i| taken & bit(i.signal) == 0);
}

/// Takes a signal that is pending at home for `thread` or its process. `None`: another thread has
/// taken it.
pub(crate) fn take_at_home(thread: &Thread, signal: i32) -> Option<SignalInfo> {
    // The set, a timeout of zero, and room for the details.
    const TIME: u64 = OWN + 8;
    const INFO: u64 = TIME + 16;
    let mut words = [0; 3 + 16];
    words[0] = bit(signal);
    let memory = Scratch::new(words);
    let mut call = Marshalled::new();
    call.marshal(&TAKE_DETAILS, &[OWN, INFO, TIME, 8, 0, 0], &memory)
        .ok()?;
    let mut link = lock(&thread.link);
    let link = link.as_mut()?;
    link.send_call(Kind::Call, &call).ok()?;
    let answer = link.receive_answer().ok()?;
    let result = call.scatter(answer.result, answer.data, &memory).ok()?;
    // The notification of the next signal must be in the body before the thread can look for it.
    thread
        .process
        .apply_signal_number(answer.signals & !MORE_SIGNALS);
    let [_, _, _, details @ ..] = memory.into_inner();
    (result == i64::from(signal)).then_some(zerocopy::transmute!(details))
}

/// Takes the signals of `set` that are pending in the body because `thread` blocks them, with their
/// details as far as they are known.
pub(crate) fn take_pending(uid: u32, thread: &Thread, set: u64) -> Vec<Incoming> {
    let process = &thread.process;
    let Some(sets) = sets(thread.outer) else {
        return Vec::new();
    };
    let pending = sets.pending & sets.blocked & set;
    let mut taken = Vec::new();
    for signal in (1..=64).filter(|signal| pending & bit(*signal) != 0) {
        let before = taken.len();
        let (tid, mut incoming) = (thread.tid, lock(&process.incoming));
        taken.extend(std::iter::from_fn(|| take_next(&mut incoming, tid, signal)));
        if taken.len() == before {
            // The kernel here has sent it.
            let info = info_of_kill(signal, libc::SI_TKILL, process.pid, uid);
            taken.push(Incoming { tid, signal, info });
        }
    }
    taken
}

/// Undoes [`take_pending`].
pub(crate) fn give_back(thread: &Thread, pending: Vec<Incoming>) {
    lock(&thread.process.incoming).extend(pending);
}

/// `si_code` of signals that the kernel sends.
const SI_KERNEL: i32 = 0x80;

/// `siginfo_t` of kill(2) or tgkill(2) by process `pid` of user `uid`.
pub(crate) fn info_of_kill(signal: i32, code: i32, pid: i32, uid: u32) -> SignalInfo {
    let mut fields = [0; 32];
    fields[..6].copy_from_slice(&[signal, 0, code, 0, pid, uid.cast_signed()]);
    zerocopy::transmute!(fields)
}

/// A thread calls exit(2): passes the signals of its process that it blocks on to other threads. Returns `false` if
/// it has to receive one first.
pub(crate) fn prepare_exit(supervisor: &Supervisor, thread: &Thread) -> bool {
    let process = &thread.process;
    let mut receivers = lock(&process.receivers);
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
        let sent = take_incoming(process, 0, signal).map(Sent::Signal);
        if let Some(sent) = sent.or(process.holds(signal).then_some(Sent::Word(signal))) {
            inject(supervisor, process, 0, &sent);
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_thread_gets_the_details_of_its_own_signal() {
        let sent = |(tid, mark)| Incoming {
            tid,
            signal: libc::SIGUSR1,
            info: [mark; 128],
        };
        let mut incoming = VecDeque::from([(0, 1), (7, 2), (8, 3)].map(sent));
        let taken = [8, 8, 8, 7].map(|tid| take_next(&mut incoming, tid, libc::SIGUSR1));
        assert_eq!(
            taken.map(|i| i.map(|i| i.info[0])),
            [Some(3), Some(1), None, Some(2)]
        );
    }
}
