//! The state of a process's signals: dispositions, the details of pending ones, and their order against results.
//!
//! [`signalling`](crate::signalling) sends signals into the body.

mod dispositions;
mod incoming;
mod order;
mod pending;
mod receivers;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard};

use image::Image;
use image::schema::PendingSignal;
use sys::ptrace::{SignalFields, SignalInfo};
use sys::thread::lock;

use crate::host_tid::HostTid;
use dispositions::Dispositions;
pub(crate) use dispositions::{Disposition, ends};
use incoming::Queue;
pub(crate) use incoming::{
    FIRST_QUEUED, Incoming, Sent, info_of_kill, is_from_outside, is_limited, is_plain,
};
use order::Wakeups;
pub(crate) use pending::{Sets, bit, blocked, sets};
use receivers::Receivers;

/// The signals of one process.
#[derive(Default)]
pub(crate) struct ProcessSignals {
    pub(crate) wakeups: Wakeups,
    dispositions: Mutex<Dispositions>,
    /// Signals that were sent into the body and are not yet delivered.
    incoming: Mutex<Queue>,
    receivers: Mutex<Receivers>,
    /// Number of signals that were ever sent into the body.
    arrivals: AtomicU64,
    /// Signals that stay pending at home until the body takes them, bit n-1 for signal n. The body is only notified of them.
    held: AtomicU64,
    /// Locked while a signal is sent into the body.
    executing: Mutex<Executing>,
    /// A thread that is to stop got a result before a signal that is pending at home: the process receives the signal there.
    is_owed: AtomicBool,
    /// The soft RLIMIT_SIGPENDING of the deputy, once that was needed.
    queue_limit: Mutex<Option<u64>>,
    /// A signal mask with SIGSEGV that a thread is known to have had.
    mask_with_faults: AtomicU64,
}

/// Threads that are in execve. Signals are deferred until it returns, as natively: a signal that is
/// sent into the body of a replaced program is lost.
#[derive(Default)]
struct Executing {
    threads: u32,
    has_deferred: bool,
}

impl ProcessSignals {
    pub(crate) fn arrive(image: &Image) -> ProcessSignals {
        ProcessSignals {
            dispositions: Dispositions::of(&image.actions).into(),
            held: image.held.into(),
            mask_with_faults: image.threads.first().map_or(0, |leader| leader.mask).into(),
            ..ProcessSignals::default()
        }
    }

    /// A child inherits the dispositions and the signalfds, and no pending signal.
    pub(crate) fn fork(&self, clears_handlers: bool) -> ProcessSignals {
        let mut dispositions = lock(&self.dispositions).clone();
        if clears_handlers {
            dispositions.clear_handlers();
        }
        ProcessSignals {
            dispositions: dispositions.into(),
            held: self.held().into(),
            ..ProcessSignals::default()
        }
    }

    /// Gives the `pending` signals of a captured body their original details, and leaves out those that are not the program's
    /// or that home has.
    pub(crate) fn complete_image(&self, pending: &mut Vec<PendingSignal>) {
        // A copy: the process may stay.
        let mut incoming = lock(&self.incoming).clone();
        pending.retain_mut(|waiting| {
            let (signal, is_plain) = (waiting.info.signal(), is_plain(&waiting.info));
            let is_from_outside = is_from_outside(&waiting.info);
            if is_plain
                && is_from_outside
                && let Some(sent) = incoming.take(waiting.tid, signal)
            {
                waiting.info = sent.info;
                return true;
            }
            !(is_from_outside || is_plain && self.holds(signal))
        });
    }

    pub(crate) fn disposition(&self, signal: i32) -> Disposition {
        lock(&self.dispositions).get(signal)
    }

    /// Records an rt_sigaction(2) with these `flags`. Returns whether home has to know of it.
    pub(crate) fn set_disposition(&self, signal: i32, handler: u64, flags: u64) -> bool {
        lock(&self.dispositions).set(signal, handler, flags)
    }

    /// Records that the handler of `signal` is about to run.
    pub(crate) fn note_handled(&self, signal: i32) {
        lock(&self.dispositions).note_handled(signal);
    }

    /// The `sa_handler` that the program has set for SIGSEGV.
    pub(crate) fn fault_handler(&self) -> u64 {
        lock(&self.dispositions).fault_handler
    }

    /// Records that a thread blocks SIGSEGV together with the signals in `mask`.
    pub(crate) fn note_blocked_faults(&self, mask: u64) {
        self.mask_with_faults
            .store(mask | bit(libc::SIGSEGV), SeqCst);
    }

    /// Whether that was the last such mask, or the one with which the process has arrived.
    pub(crate) fn has_blocked_faults_under(&self, mask: u64) -> bool {
        self.mask_with_faults.load(SeqCst) == mask | bit(libc::SIGSEGV)
    }

    /// Number of signals that were ever sent into the body.
    pub(crate) fn arrivals(&self) -> u64 {
        self.arrivals.load(SeqCst)
    }

    /// Counts a signal that is about to be sent into the body.
    pub(crate) fn count_arrival(&self) {
        self.arrivals.fetch_add(1, SeqCst);
    }

    /// The signals that stay pending at home until the body takes them.
    pub(crate) fn held(&self) -> u64 {
        self.held.load(SeqCst)
    }

    pub(crate) fn holds(&self, signal: i32) -> bool {
        (1..=64).contains(&signal) && self.held() & bit(signal) != 0
    }

    /// Adds a `set` to those signals. Returns whether any is new.
    pub(crate) fn hold(&self, set: u64) -> bool {
        set & !self.held.fetch_or(set, SeqCst) != 0
    }

    /// Whether the runtime has sent `signal`, and the body has not taken it yet.
    pub(crate) fn is_sent(&self, signal: i32) -> bool {
        self.holds(signal) || lock(&self.incoming).has(signal)
    }

    /// Whether the runtime has sent `signal` to thread `tid` or to the process.
    pub(crate) fn is_sent_to(&self, tid: i32, signal: i32) -> bool {
        self.holds(signal) || lock(&self.incoming).has_for(tid, signal)
    }

    /// Keeps the details of signals that are pending in the body, or are about to be.
    pub(crate) fn keep_details(&self, signals: impl IntoIterator<Item = Incoming>) {
        lock(&self.incoming).extend(signals);
    }

    /// Takes the details of `signal` at its delivery to thread `tid`, if the runtime has sent it.
    pub(crate) fn take_details(&self, tid: i32, signal: i32) -> Option<SignalInfo> {
        Some(lock(&self.incoming).take(tid, signal)?.info)
    }

    /// Takes all instances of `signal` that thread `tid` could receive.
    pub(crate) fn take_instances(&self, tid: i32, signal: i32) -> Vec<Incoming> {
        let mut incoming = lock(&self.incoming);
        std::iter::from_fn(|| incoming.take(tid, signal)).collect()
    }

    /// Whether the body has yet to receive a signal whose details are kept.
    pub(crate) fn has_undelivered(&self) -> bool {
        lock(&self.incoming).len() > 0
    }

    /// Takes the details of all signals that the body has not received.
    pub(crate) fn take_undelivered(&self) -> Vec<SignalInfo> {
        lock(&self.incoming).take_all()
    }

    /// Forgets the details of the signals in `set`.
    pub(crate) fn forget_details(&self, set: u64) {
        lock(&self.incoming).forget_signals(set);
    }

    /// Forgets the details of the last signal, which could not be sent.
    pub(crate) fn forget_last_details(&self) {
        lock(&self.incoming).forget_last();
    }

    /// Locks the threads as receivers of signals.
    pub(crate) fn receivers(&self) -> MutexGuard<'_, Receivers> {
        lock(&self.receivers)
    }

    /// Whether thread `outer` has called exit(2), and is not reaped yet.
    pub(crate) fn has_exited(&self, outer: HostTid) -> bool {
        lock(&self.receivers).has_exited(outer)
    }

    /// Forgets a thread that has been reaped, and its signals.
    pub(crate) fn forget_thread(&self, tid: i32, outer: HostTid) {
        lock(&self.receivers).forget(outer);
        lock(&self.incoming).forget_thread(tid);
    }

    pub(crate) fn begin_execve(&self) {
        lock(&self.executing).threads += 1;
    }

    /// An execve has failed. Returns whether signals have waited for that.
    pub(crate) fn end_execve(&self) -> bool {
        let mut executing = lock(&self.executing);
        executing.threads -= 1;
        executing.threads == 0 && std::mem::take(&mut executing.has_deferred)
    }

    /// Has `deliver` send home's signal `number` into the body, unless a thread is in execve.
    pub(crate) fn deliver_or_defer(&self, number: u64, deliver: impl FnOnce()) {
        let mut executing = lock(&self.executing);
        if executing.threads == 0 {
            return deliver();
        }
        executing.has_deferred = true;
        // The result of the call must not wait for the signal.
        self.wakeups.note_sent(number);
    }

    /// Whether the process has to receive a signal at home before it does anything else.
    pub(crate) fn is_owed(&self) -> bool {
        self.is_owed.load(SeqCst)
    }

    /// The process stays, so home sends it that signal.
    pub(crate) fn forget_owed(&self) {
        self.is_owed.store(false, SeqCst);
    }

    /// Whether the deputy's RLIMIT_SIGPENDING has room for another signal. `read` asks home for that limit.
    pub(crate) fn has_room<E>(&self, read: impl FnOnce() -> Result<u64, E>) -> Result<bool, E> {
        let known = *lock(&self.queue_limit);
        let limit = known.map_or_else(read, Ok)?;
        lock(&self.queue_limit).get_or_insert(limit);
        Ok((lock(&self.incoming).len() as u64) < limit)
    }

    pub(crate) fn forget_queue_limit(&self) {
        *lock(&self.queue_limit) = None;
    }
}

/// The user id in the details of a signal that a guest sends to itself.
pub(crate) struct SenderUid {
    first: u32,
    may_have_changed: AtomicBool,
}

impl SenderUid {
    pub(crate) fn new(first: u32) -> SenderUid {
        SenderUid {
            first,
            may_have_changed: false.into(),
        }
    }

    /// The id with which the job began, which is the only one that the kernel here knows.
    pub(crate) fn first(&self) -> u32 {
        self.first
    }

    /// `None`: a guest has changed its ids, so home has to be asked.
    pub(crate) fn current(&self) -> Option<u32> {
        (!self.may_have_changed.load(SeqCst)).then_some(self.first)
    }

    pub(crate) fn expect_change(&self) {
        self.may_have_changed.store(true, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use libc::{SI_QUEUE, SI_USER, SIGALRM, SIGTERM, SIGUSR1, SIGUSR2};

    #[test]
    fn an_image_has_the_signals_of_the_program_with_their_details() {
        let signals = ProcessSignals::default();
        let original = info_of_kill(SIGUSR1, SI_QUEUE, 77, 5);
        let (tid, signal) = (0, SIGUSR1);
        signals.keep_details([Incoming {
            tid,
            signal,
            info: original,
        }]);
        signals.hold(bit(SIGALRM));
        let own = info_of_kill(SIGUSR2, SI_USER, 9, 0);
        let [sent, held, strange] =
            [SIGUSR1, SIGALRM, SIGTERM].map(|signal| info_of_kill(signal, SI_USER, 0, 0));
        let mut pending =
            Vec::from([sent, held, strange, own].map(|info| PendingSignal { tid, info }));
        signals.complete_image(&mut pending);
        assert_eq!(
            Vec::from_iter(pending.iter().map(|it| it.info)),
            [original, own]
        );
        assert_eq!(
            signals.take_details(9, SIGUSR1),
            Some(original),
            "the process may stay"
        );
    }

    #[test]
    fn signals_wait_for_the_last_thread_in_execve() {
        let signals = ProcessSignals::default();
        (0..2).for_each(|_| signals.begin_execve());
        signals.deliver_or_defer(1, || {
            panic!("delivered into a program that is being replaced")
        });
        assert_eq!([signals.end_execve(), signals.end_execve()], [false, true]);
        let mut is_delivered = false;
        signals.deliver_or_defer(2, || is_delivered = true);
        assert!(is_delivered);
    }
}
