//! Whether a thread has to receive a signal now, which ends the call that it waits in at home.

use protocol::messages::control::ToHome;

use crate::guest::{TemporaryMask, Thread};
use crate::home::Home;
use crate::signals::{bit, sets};

/// Whether a signal is pending that this thread does not block. `temporary` replaces the thread's own mask.
pub(crate) fn is_due(thread: &Thread, temporary: Option<TemporaryMask>) -> bool {
    let Some(sets) = sets(thread.outer) else {
        return true;
    };
    let blocked = temporary.map_or(sets.blocked, |temporary| temporary.mask);
    sets.pending & !blocked != 0
}

/// Like [`is_due`], but only for signals that the runtime has sent: a stranger's will be discarded, perhaps in another thread.
pub(crate) fn is_sent_and_due(thread: &Thread) -> bool {
    sets(thread.outer).is_none_or(|sets| {
        let due = sets.pending & !sets.blocked;
        (1..=64).any(|signal| due & bit(signal) != 0 && thread.process.signals.is_sent(signal))
    })
}

/// Returns whether a signal may be due that home does not know of, now that a call of this thread is under
/// way. A signal that was due before the call has been delivered before it, since the thread's mask
/// changes only between calls. So only signals that have arrived since the last check count, unless
/// the call waits with a mask of its own.
pub(crate) fn poll_arrivals(thread: &Thread, temporary: Option<TemporaryMask>) -> bool {
    let signals = &thread.process.signals;
    thread.call.see_arrivals(signals.arrivals()) || temporary.is_some() && signals.has_undelivered()
}

/// Interrupts the call of a thread that waits at home, if a signal is due for the thread.
pub(crate) fn interrupt_if_due(home: &Home, thread: &Thread) {
    if let Some((request, mask)) = thread.call.masked_request()
        && is_due(thread, mask)
    {
        let tid = thread.tid;
        home.tell(&ToHome::Interrupt { tid, request });
    }
}
