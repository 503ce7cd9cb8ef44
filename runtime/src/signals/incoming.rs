//! The original details of the signals that are pending in a body. Pure.

use std::collections::VecDeque;

use sys::ptrace::{SignalFields, SignalInfo};

use super::pending::bit;

/// First of the signals that are queued, signal(7): several of one number may be pending.
pub(crate) const FIRST_QUEUED: i32 = 32;

/// A signal or notification that is sent into a body.
#[derive(Clone, Copy)]
pub(crate) enum Sent {
    /// A signal with its details.
    Signal(SignalInfo),
    /// A signal of this number is pending at home.
    Notice(i32),
}

impl Sent {
    /// The signal's number.
    pub(crate) fn signal(&self) -> i32 {
        match self {
            Sent::Signal(info) => info.signal(),
            Sent::Notice(signal) => *signal,
        }
    }
}

/// A signal that was sent into the body and is not yet delivered.
#[derive(Clone)]
pub(crate) struct Incoming {
    /// The thread that it is meant for, by its id at home; 0: the process, whichever thread it was sent to.
    pub(crate) tid: i32,
    pub(crate) signal: i32,
    pub(crate) info: SignalInfo,
}

/// Those of one process, in the order in which they were sent.
#[derive(Default, Clone)]
pub(super) struct Queue(VecDeque<Incoming>);

impl Queue {
    pub(super) fn extend(&mut self, signals: impl IntoIterator<Item = Incoming>) {
        self.0.extend(signals);
    }

    /// Forgets the last signal, which could not be sent.
    pub(super) fn forget_last(&mut self) {
        self.0.pop_back();
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has(&self, signal: i32) -> bool {
        self.0.iter().any(|sent| sent.signal == signal)
    }

    /// Whether thread `tid` can [take](Self::take) such a signal.
    pub(super) fn has_for(&self, tid: i32, signal: i32) -> bool {
        self.position(tid, signal).is_some()
    }

    /// Dequeues as the kernel does: what is pending for thread `tid` precedes what is pending for its process.
    pub(super) fn take(&mut self, tid: i32, signal: i32) -> Option<Incoming> {
        self.0.remove(self.position(tid, signal)?)
    }

    fn position(&self, tid: i32, signal: i32) -> Option<usize> {
        let of = |tid| {
            self.0
                .iter()
                .position(|sent| (sent.tid, sent.signal) == (tid, signal))
        };
        of(tid).or_else(|| of(0))
    }

    pub(super) fn take_all(&mut self) -> Vec<SignalInfo> {
        self.0.drain(..).map(|sent| sent.info).collect()
    }

    pub(super) fn forget_signals(&mut self, set: u64) {
        self.0.retain(|sent| set & bit(sent.signal) == 0);
    }

    pub(super) fn forget_thread(&mut self, tid: i32) {
        self.0.retain(|sent| sent.tid != tid);
    }
}

/// `siginfo_t` of kill(2) or tgkill(2) by process `pid` of user `uid`.
pub(crate) fn info_of_kill(signal: i32, code: i32, pid: i32, uid: u32) -> SignalInfo {
    let mut fields = [0; 32];
    fields[..6].copy_from_slice(&[signal, 0, code, 0, pid, uid.cast_signed()]);
    zerocopy::transmute!(fields)
}

/// Whether a signal has come from kill(2) or tgkill(2), as those of the runtime do.
pub(crate) fn is_plain(info: &SignalInfo) -> bool {
    matches!(info.code(), libc::SI_USER | libc::SI_TKILL)
}

/// Whether a signal was sent from outside the guests' namespace, which shows as pid 0: by the runtime, or by a stranger.
pub(crate) fn is_from_outside(info: &SignalInfo) -> bool {
    (is_plain(info) || info.code() == libc::SI_QUEUE) && info.sender() == 0
}

/// Whether RLIMIT_SIGPENDING limits a signal with this `si_code`. The kernel never refuses kill(2).
pub(crate) fn is_limited(signal: i32, code: i32) -> bool {
    signal >= FIRST_QUEUED && code != libc::SI_USER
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
        let mut queue = Queue::default();
        queue.extend([(0, 1), (7, 2), (8, 3)].map(sent));
        let taken = [8, 8, 8, 7].map(|tid| queue.take(tid, libc::SIGUSR1));
        let marks = taken.map(|sent| sent.map(|sent| sent.info[0]));
        assert_eq!(marks, [Some(3), Some(1), None, Some(2)]);
    }
}
