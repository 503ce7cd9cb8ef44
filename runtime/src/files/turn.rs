//! Which thread of a process may open, read and close files without home.
//!
//! Threads have the same descriptors, and each has its own lane. So only one at a time may run into
//! [debt](super::debt): it has the *turn*. A thread gets it after some calls in a row. Any call of another thread
//! ends the turn, and first waits until home has done what was owed. The only thread of a process always has it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI32, AtomicU32};

use sys::thread::{Ranked, RankedGuard, lock};

use super::debt::Debt;
use crate::guest::Thread;
use crate::lock_order::TURN;

/// Calls in a row by which a thread gets the turn. Its end may cost a round trip.
const CALLS_MIN: u32 = 16;
/// Calls that may wait for long, and neither make descriptors nor move positions. Another thread may get the turn
/// meanwhile.
const QUIET: [i64; 10] = [
    libc::SYS_poll,
    libc::SYS_ppoll,
    libc::SYS_select,
    libc::SYS_pselect6,
    libc::SYS_epoll_wait,
    libc::SYS_epoll_pwait,
    libc::SYS_epoll_pwait2,
    libc::SYS_wait4,
    libc::SYS_waitid,
    libc::SYS_recvfrom,
];
/// Calls after which a thread may be gone, and its lane with it: a filter of the program can end it.
const LAST: [i64; 3] = [libc::SYS_exit, libc::SYS_seccomp, libc::SYS_prctl];

/// The turn of one process.
pub(crate) struct Turn {
    state: Ranked<State>,
    /// Id of the thread that has it; 0: none. It changes only while `state` is locked.
    tid: AtomicI32,
    /// Calls under way that are not [`QUIET`].
    calls: AtomicU32,
}

#[derive(Default)]
struct State {
    /// The debt of the thread that has the turn, and how many messages it had sent before.
    debt: Option<(Arc<Debt>, u64)>,
    /// The thread that has made the last calls, and how many.
    streak: (i32, u32),
}

/// Keeps the turn with a thread while it runs into debt. It must not wait for home meanwhile.
pub(crate) struct Held<'a> {
    _state: Option<RankedGuard<'a, State>>,
}

/// A call under way. No other thread gets the turn as long as this lives.
pub(crate) struct UnderWay(Arc<Turn>);

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, SeqCst);
    }
}

impl Default for Turn {
    fn default() -> Turn {
        Turn {
            state: Ranked::new(&TURN, State::default()),
            tid: 0.into(),
            calls: 0.into(),
        }
    }
}

/// Whether `thread` has the turn. It may lose it at any time.
pub(crate) fn has(thread: &Thread) -> bool {
    thread.process.ahead.is_alone() || thread.process.turn.tid.load(SeqCst) == thread.tid
}

/// Keeps the turn with `thread`, if that has it.
pub(crate) fn hold(thread: &Thread) -> Option<Held<'_>> {
    let process = &thread.process;
    let _state = (!process.ahead.is_alone()).then(|| lock(&process.turn.state));
    has(thread).then_some(Held { _state })
}

/// Begins call `nr` of `thread`, which may end the turn of another thread, or begin its own.
pub(crate) fn begin_call(thread: &Thread, nr: i64) -> Option<UnderWay> {
    let (process, turn) = (&thread.process, &thread.process.turn);
    if process.ahead.is_alone() {
        return None;
    }
    // Left by a fork that has failed.
    *lock(&thread.forking) = None;
    let may_have_it = !LAST.contains(&nr) && lock(&process.filters).is_empty();
    let mut state = lock(&turn.state);
    if state.streak.0 != thread.tid || !may_have_it {
        state.end(thread);
    }
    state.streak.1 = state.streak.1.saturating_add(1);
    if state.debt.is_none() && state.streak.1 >= CALLS_MIN && turn.calls.load(SeqCst) == 0 {
        state.give_to(thread);
    }
    (!QUIET.contains(&nr)).then(|| {
        turn.calls.fetch_add(1, SeqCst);
        UnderWay(Arc::clone(turn))
    })
}

/// Ends the turn in a process that is about to move. Home is asked on the lane of its stopped `thread`.
pub(crate) fn end(thread: &Thread) {
    lock(&thread.process.turn.state).end(thread);
}

impl State {
    fn give_to(&mut self, thread: &Thread) {
        if let Some(link) = lock(&thread.link).as_mut() {
            // Other threads may have changed any descriptor, and this one is about to.
            link.opened.forget_files();
            lock(&thread.state).descriptors = Default::default();
            thread.process.next_step();
            self.debt = Some((Arc::clone(&link.opened.debt), link.opened.debt.told()));
            thread.process.turn.tid.store(thread.tid, SeqCst);
        }
    }

    /// Ends the turn for a call of `thread`.
    fn end(&mut self, thread: &Thread) {
        self.streak = (thread.tid, 0);
        let Some((debt, told_before)) = self.debt.take() else {
            return;
        };
        let debtor = thread.process.turn.tid.swap(0, SeqCst);
        debt.take_back();
        debt.pay();
        let told = debt.told();
        if told > told_before
            && let Some(link) = lock(&thread.link).as_mut()
        {
            // The call itself reports a lost connection.
            let _ = link.await_settled(debtor, told);
        }
    }
}
