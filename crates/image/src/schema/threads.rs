//! Threads of a process, and its signals.

use serde::{Deserialize, Serialize};

use crate::schema::usage::Spent;

/// State of one thread.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Thread {
    /// Thread id, the same at home and in the guest's namespace.
    pub tid: i32,
    /// `struct user_regs_struct`, in its order.
    pub registers: [u64; 27],
    /// Extended registers: `process_state::extended_registers`.
    #[serde(with = "serde_bytes")]
    pub xstate: Vec<u8>,
    /// Blocked signals.
    pub mask: u64,
    /// `stack_t` of sigaltstack(2): address, flags, size in bytes.
    pub altstack: [u64; 3],
    /// Address, length, signature of rseq(2); address 0: none.
    pub rseq: (u64, u32, u32),
    /// Head and length of the robust list, get_robust_list(2).
    pub robust_list: (u64, u64),
    /// Word cleared and woken when the thread ends, set_tid_address(2).
    pub clear_tid: u64,
    /// CPU time, as `Image::spent`.
    pub spent: Spent,
    /// Settings by prctl(2).
    pub settings: ThreadSettings,
    /// The interrupted call.
    pub unfinished: Option<Unfinished>,
}

/// Settings by prctl(2) that apply to one thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThreadSettings {
    /// By how many nanoseconds its timers may be late; 0: the default.
    pub timer_slack_ns: u64,
    /// Reading the time stamp counter is a fault.
    pub has_no_clock: bool,
}

/// A call that a migration has interrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfinished {
    /// Number of the call.
    pub nr: u32,
    /// Rest of the call.
    pub rest: Rest,
    /// Signals that are blocked only while the call waits.
    pub mask: Option<u64>,
    /// Former content of the memory in which an interrupted sleep returns the time that is left.
    /// The kernel writes there at every interruption, but one that the program does not see must
    /// not show.
    pub before: Option<[u8; 16]>,
}

/// Rest of an interrupted call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rest {
    /// End of a wait, CLOCK_MONOTONIC in nanoseconds; or [`FOREVER`].
    Until(u64),
    /// Bytes moved so far by a write, or by a receive that waits for all; or messages transferred so
    /// far by a call for many.
    Written(u64),
}

/// End of a wait that has none.
pub const FOREVER: u64 = u64::MAX;

/// Disposition of one signal: `struct sigaction` as the kernel has it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SignalAction {
    /// 1 to 64.
    pub signal: i32,
    /// Handler, flags, restorer, mask.
    pub action: [u64; 4],
}

/// A pending signal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingSignal {
    /// Receiving thread; 0: the process.
    pub tid: i32,
    /// `siginfo_t`.
    #[serde(with = "serde_bytes")]
    pub info: [u8; 128],
}

impl PendingSignal {
    /// Number of the signal, from its `siginfo_t`.
    pub fn number(&self) -> i32 {
        let [a, b, c, d, ..] = self.info;
        i32::from_ne_bytes([a, b, c, d])
    }
}
