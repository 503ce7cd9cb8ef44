//! A traced thread, as ptrace(2) sees it, and what is due at its next stop.

use std::sync::Arc;
use std::time::Instant;

use image::interrupted_calls::wait_start::Seen;

use super::deputy::DeputyThread;

/// A traced thread.
#[derive(Default)]
pub(crate) struct Tracee {
    /// Process id.
    pub(crate) pid: i32,
    /// The thread's half of the deputy; `None`: its user code runs at home.
    pub(crate) thread: Option<Arc<DeputyThread>>,
    /// Request whose call is interrupted at the next stop.
    pub(crate) interrupt: Option<u64>,
    /// How it ends at its next stop.
    pub(crate) ending: Option<Ending>,
    /// Whether it is to receive a signal before it stops for a migration. An interruption would come before that signal, for ever.
    pub(crate) has_signal_first: bool,
    /// Whether the kernel writes its core file. An interruption would cut that short.
    pub(crate) dumps_core: bool,
    /// Whether its first stop has not been reported yet.
    pub(crate) newborn: bool,
    /// Whether it is in a group-stop.
    pub(crate) stopped: bool,
    /// Wait status with which it is about to end. Known only where statistics are kept.
    pub(crate) exiting: Option<i32>,
    /// Internal signal for the deputy, which its body does not receive.
    pub(crate) own_signal: Option<i32>,
    /// Change of its signal mask that is due at its next stop.
    pub(crate) signals: Signals,
    /// Signal mask of the thread, while its signals are deferred.
    pub(crate) own_mask: Option<u64>,
    /// Signal mask of the program that its deputy is about to execute, if that is not the deputy's own.
    pub(crate) program_mask: Option<u64>,
    /// Whether its next stop restores the tracing options of a process at home.
    pub(crate) relax: bool,
    /// Set while an interruption is under way after which the thread continues at home.
    pub(crate) passing_stop: Option<PassingStop>,
    /// System calls of the thread that are still checked for ptrace(2), mmap(2) and shmat(2).
    pub(crate) watched: Option<Watched>,
    /// Whether it is in a call, at home, that returns CPU time.
    pub(crate) asks_cpu_time: bool,
    /// Whether its program is known to gain nothing on a host, so that nothing is learned from its end.
    pub(crate) is_helper: bool,
    /// The deputy's thread that has forked it.
    pub(crate) parent: Option<i32>,
}

/// Change of a thread's signal mask that is due at its next stop.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Signals {
    /// None.
    #[default]
    Leave,
    /// Block all signals.
    Hold,
    /// Restore its own mask.
    Release,
}

/// How a deputy ends.
#[derive(Clone, Copy)]
pub(crate) enum Ending {
    Code(i32),
    Signal(i32),
    /// Only this thread.
    Thread,
}

/// System calls of a thread that are checked because it may trace, ask to be traced, or attach what guests use.
pub(crate) struct Watched {
    pub(crate) stops_left: u8,
}

impl Watched {
    pub(crate) fn anew() -> Watched {
        /// One stop before and one after each call.
        const STOPS: u8 = 32;
        Watched { stops_left: STOPS }
    }
}

/// An interruption that the program must not notice, with the wait that its thread was in.
pub(crate) struct PassingStop(pub(crate) Option<Seen>);

/// A thread that is stopped at its end.
pub(crate) struct Held {
    pub(crate) tid: i32,
    pub(crate) status: i32,
    pub(crate) until: Instant,
}
