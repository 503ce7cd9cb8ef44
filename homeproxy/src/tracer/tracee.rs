//! A traced thread, as ptrace(2) sees it, and what is due at its next stop.

use std::sync::Arc;

use image::interrupted_calls::wait_start::Seen;
use image::process_state::clock_lead::Replaced;

use crate::process::deputy::DeputyThread;

/// A traced thread.
#[derive(Default)]
pub(super) struct Tracee {
    /// Process id.
    pub(super) pid: i32,
    /// The thread's half of the deputy; `None`: its user code runs at home.
    pub(super) thread: Option<Arc<DeputyThread>>,
    /// Request whose call is interrupted at the next stop.
    pub(super) interrupt: Option<u64>,
    /// How it ends at its next stop.
    pub(super) ending: Option<Ending>,
    /// Whether it is to receive a signal before it stops for a migration. An interruption would come before that signal, for ever.
    pub(super) has_signal_first: bool,
    /// Whether the kernel writes its core file. An interruption would cut that short.
    pub(super) dumps_core: bool,
    /// Whether its first stop has not been reported yet.
    pub(super) newborn: bool,
    /// Whether it is in a group-stop.
    pub(super) stopped: bool,
    /// Wait status with which it is about to end. Not every thread stops there.
    pub(super) exiting: Option<i32>,
    /// Internal signal for the deputy, which its body does not receive.
    pub(super) own_signal: Option<i32>,
    /// Change of its signal mask that is due at its next stop.
    pub(super) signals: Signals,
    /// Signal mask of the thread, while its signals are deferred.
    pub(super) own_mask: Option<u64>,
    /// Signal mask of the program that its deputy is about to execute, if that is not the deputy's own.
    pub(super) program_mask: Option<u64>,
    /// Whether its next stop restores the tracing options of a process at home.
    pub(super) relax: bool,
    /// Set while an interruption is under way after which the thread continues at home.
    pub(super) passing_stop: Option<PassingStop>,
    /// System calls of the thread that are still checked for ptrace(2), mmap(2) and shmat(2).
    pub(super) watched: Option<Watched>,
    /// The failure that its call under way at home reports.
    pub(super) failing: Option<Failing>,
    /// The argument of its call under way that has been replaced for the lead of its clock.
    pub(super) shifted: Option<Replaced>,
    /// Whether it is in a call, at home, that returns CPU time.
    pub(super) asks_cpu_time: bool,

    /// The deputy's thread that has forked it.
    pub(super) parent: Option<i32>,
}

/// Change of a thread's signal mask that is due at its next stop.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Signals {
    /// None.
    #[default]
    Leave,
    /// Block all signals.
    Hold,
    /// Let this stop signal through, although the others are held.
    Admit(i32),
    /// Restore its own mask.
    Release,
}

/// How a deputy ends.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    Code(i32),
    Signal(i32),
    /// Only this thread.
    Thread,
}

/// System calls of a thread that are checked because it may trace, ask to be traced, open an io_uring, or attach what guests use.
pub(super) struct Watched {
    pub(super) stops_left: u16,
}

impl Watched {
    pub(super) fn anew() -> Watched {
        const CALLS: u16 = 16;
        let stops_left = Watched::stops_of(CALLS);
        Watched { stops_left }
    }

    /// One stop before and one after each call.
    pub(super) fn stops_of(calls: u16) -> u16 {
        2 * calls
    }
}

/// A watched call under way that is to fail.
pub(super) struct Failing {
    pub(super) result: i64,
    /// Its first two arguments, as the program has set them.
    pub(super) arguments: [u64; 2],
}

/// An interruption that the program must not notice, with the wait that its thread was in.
pub(super) struct PassingStop(pub(crate) Option<Seen>);
