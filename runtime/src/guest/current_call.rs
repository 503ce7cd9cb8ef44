//! The call that a thread is in, as far as signals and moves have to know. Its worker and the tracer share this, under one lock.

use std::sync::Mutex;

use image::interrupted_calls::begun::BegunCall;
use image::interrupted_calls::{Rest, Unfinished};
use sys::thread::lock;

/// The signal mask of a call that has one of its own: ppoll, pselect6, epoll_pwait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TemporaryMask {
    pub(crate) mask: u64,
    /// Address of the mask in the guest.
    pub(crate) at: u64,
}

/// What a signal of a terminal means for a thread that blocks it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TerminalSignal {
    /// The signal is for no call of this thread.
    Unrelated,
    /// The thread's call is being repeated for an earlier one.
    Known,
    /// Home has to interrupt this request, so that it is repeated with the signal blocked.
    Interrupts(u64),
}

#[derive(Default)]
pub(crate) struct CurrentCall(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whether a worker is serving the call.
    is_served: bool,
    /// The request that waits at home.
    request: Option<u64>,
    /// The mask in force until the call has returned.
    mask: Option<TemporaryMask>,
    /// Signals that the thread waits for in rt_sigtimedwait.
    awaited: u64,
    /// How many signals had reached the process when the thread last checked whether one is due.
    seen_arrivals: u64,
    /// A terminal has sent the deputy a signal for this call, which the thread blocks.
    minds_terminal: bool,
    /// Number of the thread's last wait on a futex in a paged object.
    futex: Option<u64>,

    /// The last notification was answered with a restart code.
    is_restarting: bool,
    /// The wait that this code has interrupted. A handler ends it.
    interrupted: Option<Unfinished>,
    /// What the next notification continues. The thread has arrived in that call, or has been stopped in it.
    rest: Option<Unfinished>,
    /// The forwarded call that had begun before that stop, until it is over.
    begun: Option<BegunCall>,
}

impl CurrentCall {
    /// Call `nr` is notified. Returns what of it is unfinished, and how it had begun.
    pub(crate) fn begin(&self, nr: u32) -> (Option<Unfinished>, Option<BegunCall>) {
        let mut state = lock(&self.0);
        (state.is_restarting, state.minds_terminal) = (false, false);
        // Without a handler in between, the kernel has restarted the interrupted call.
        let restarted = state.interrupted.take();
        let unfinished = state.rest.take().or(restarted).filter(|call| call.nr == nr);
        // Under the same lock: no signal may find the thread outside the call that it arrived in.
        let mask = unfinished.and_then(|call| call.mask);
        state.mask = mask.map(|mask| TemporaryMask { mask, at: 0 });
        (unfinished, state.begun.take())
    }

    /// The call is answered with a restart code. It keeps how it had `begun`, and its `wait`.
    pub(crate) fn expect_restart(&self, begun: Option<BegunCall>, wait: Option<Unfinished>) {
        let mut state = lock(&self.0);
        (state.is_restarting, state.begun) = (true, begun);
        state.interrupted = wait.or(state.interrupted);
    }

    pub(crate) fn set_served(&self, is_served: bool) {
        lock(&self.0).is_served = is_served;
    }

    pub(crate) fn is_served(&self) -> bool {
        lock(&self.0).is_served
    }

    pub(crate) fn is_restarting(&self) -> bool {
        lock(&self.0).is_restarting
    }

    pub(crate) fn begun(&self) -> Option<BegunCall> {
        lock(&self.0).begun
    }

    /// The thread resumes after a capture, here or on its last node, in a call that had `begun`.
    pub(crate) fn resume(&self, begun: Option<BegunCall>, rest: Option<Unfinished>) {
        let mut state = lock(&self.0);
        (state.begun, state.rest) = (begun, rest);
    }

    /// Has the next notification continue with this `rest`.
    pub(crate) fn continue_with(&self, rest: Unfinished) {
        lock(&self.0).rest = Some(rest);
    }

    /// Has the next notification continue the interrupted wait.
    pub(crate) fn continue_wait(&self) {
        let mut state = lock(&self.0);
        state.rest = state.interrupted.take();
    }

    /// The interrupted wait ends without a handler.
    pub(crate) fn end_wait(&self) {
        lock(&self.0).interrupted = None;
    }

    /// Takes what is unfinished, for a capture. A thread that arrived with the rest of a call may leave before it has continued that.
    pub(crate) fn take_unfinished(&self) -> Option<Unfinished> {
        let mut state = lock(&self.0);
        let rest = state.rest.take();
        state.interrupted.take().or(rest)
    }

    /// Takes the rest of a transfer, if a signal `ends_it`.
    pub(crate) fn take_transfer(&self, ends_it: impl FnOnce() -> bool) -> Option<Unfinished> {
        let is_over = |call: &mut Unfinished| matches!(call.rest, Rest::Written(_)) && ends_it();
        lock(&self.0).rest.take_if(is_over)
    }

    /// A handler is about to run: the next call has all its time. The rest of a call stays unless the handler `ends_it`.
    pub(crate) fn end_for_handler(&self, ends_it: impl FnOnce() -> bool) {
        let mut state = lock(&self.0);
        (state.is_restarting, state.interrupted, state.begun) = (false, None, None);
        state.rest.take_if(|_| ends_it());
    }

    /// Publishes the request that is about to wait at home, or that none does.
    pub(crate) fn set_request(&self, request: Option<u64>) {
        lock(&self.0).request = request;
    }

    pub(crate) fn request(&self) -> Option<u64> {
        lock(&self.0).request
    }

    /// Returns the request that waits at home, with the mask of its call.
    pub(crate) fn masked_request(&self) -> Option<(u64, Option<TemporaryMask>)> {
        let state = lock(&self.0);
        Some((state.request?, state.mask))
    }

    pub(crate) fn set_mask(&self, mask: Option<TemporaryMask>) {
        lock(&self.0).mask = mask;
    }

    /// Returns the mask that replaces the thread's own. A thread that has arrived within a call with a mask is still in that call,
    /// even if it has not repeated it yet.
    pub(crate) fn mask(&self) -> Option<u64> {
        let state = lock(&self.0);
        let own = state.mask.map(|temporary| temporary.mask);
        own.or(state.rest.and_then(|call| call.mask))
    }

    pub(crate) fn set_awaited(&self, signals: u64) {
        lock(&self.0).awaited = signals;
    }

    pub(crate) fn awaited(&self) -> u64 {
        lock(&self.0).awaited
    }

    /// Records that so many signals have reached the process. Returns whether the thread had not seen all of them.
    pub(crate) fn see_arrivals(&self, arrivals: u64) -> bool {
        std::mem::replace(&mut lock(&self.0).seen_arrivals, arrivals) != arrivals
    }

    /// Has the next request check for signals, whatever the thread has seen.
    pub(crate) fn check_signals_again(&self) {
        lock(&self.0).seen_arrivals = 0;
    }

    pub(crate) fn minds_terminal(&self) -> bool {
        lock(&self.0).minds_terminal
    }

    /// Records a signal of a terminal that the thread blocks. The terminal may send more until the call is repeated.
    pub(crate) fn note_terminal_signal(&self) -> TerminalSignal {
        let mut state = lock(&self.0);
        match state.request {
            _ if state.minds_terminal => TerminalSignal::Known,
            None => TerminalSignal::Unrelated,
            Some(request) => {
                state.minds_terminal = true;
                TerminalSignal::Interrupts(request)
            }
        }
    }

    pub(crate) fn note_futex_wait(&self, number: u64) {
        lock(&self.0).futex = Some(number);
    }

    pub(crate) fn last_futex_wait(&self) -> Option<u64> {
        lock(&self.0).futex
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUSPEND: u32 = libc::SYS_rt_sigsuspend as u32;

    #[test]
    fn a_rest_is_continued_once_and_only_by_its_own_call() {
        let (call, rest) = (CurrentCall::default(), Unfinished::transfer(1, 30));
        call.resume(None, Some(rest));
        assert_eq!([call.begin(1).0, call.begin(1).0], [Some(rest), None]);
        call.continue_with(rest);
        assert_eq!([call.begin(0).0, call.begin(1).0], [None, None]);
    }

    #[test]
    fn the_mask_of_a_wait_is_in_force_from_the_arrival_on() {
        let call = CurrentCall::default();
        call.resume(None, Some(Unfinished::suspension(6)));
        assert_eq!(call.mask(), Some(6));
        call.begin(SUSPEND);
        assert_eq!(call.mask(), Some(6));
        call.begin(0);
        assert_eq!(call.mask(), None);
    }

    #[test]
    fn a_restarted_call_continues_its_wait_unless_a_handler_has_run() {
        let (call, wait) = (CurrentCall::default(), Some(Unfinished::suspension(0)));
        call.expect_restart(None, wait);
        assert_eq!(call.begin(SUSPEND).0, wait);
        call.expect_restart(None, wait);
        call.end_for_handler(|| false);
        assert!(!call.is_restarting());
        assert_eq!(call.begin(SUSPEND).0, None);
    }

    #[test]
    fn a_terminal_interrupts_a_call_only_once() {
        let call = CurrentCall::default();
        assert_eq!(call.note_terminal_signal(), TerminalSignal::Unrelated);
        call.set_request(Some(4));
        assert_eq!(call.note_terminal_signal(), TerminalSignal::Interrupts(4));
        call.set_request(None);
        assert_eq!(call.note_terminal_signal(), TerminalSignal::Known);
    }
}
