//! What a process has used, and the timers and limits that depend on where it runs.

use serde::{Deserialize, Serialize};

/// CPU time in nanoseconds, and what else a kernel counts for getrusage(2).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spent {
    /// In user mode.
    pub user_ns: u64,
    /// In the kernel.
    pub system_ns: u64,
    /// An [encoded](super::Image::encode) image has them at its end.
    #[serde(skip)]
    pub counts: Counts,
}

/// The fields of a `struct rusage` that Linux fills, other than the times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Most resident memory at any time, in bytes.
    pub peak_bytes: u64,
    /// Minor and major page faults, blocks read and written, voluntary and involuntary context switches.
    pub events: [u64; 6],
}

/// Words of a `struct itimerval`: interval and remaining time, each in seconds and microseconds.
pub(crate) const ITIMER_WORDS: usize = 4;

/// ITIMER_VIRTUAL and ITIMER_PROF, as getitimer(2) returns them; zeros: not armed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuTimers(pub(crate) [[u64; ITIMER_WORDS]; 2]);

/// One resource limit, getrlimit(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryLimit {
    /// `RLIMIT_*`.
    pub resource: u32,
    /// Limit in force.
    pub soft: u64,
    /// Highest value that the program may set.
    pub hard: u64,
}
