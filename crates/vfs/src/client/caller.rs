//! What the client has to know of a process, to decide which of its calls may be answered or deferred.

use std::time::Duration;

use super::TableId;

/// The circumstances of a call.
#[derive(Debug, Clone, Copy)]
pub struct Caller {
    /// The table of its process.
    pub table: TableId,
    /// Time since any fixed moment.
    pub now: Duration,
    /// Round-trip time to home.
    pub rtt: Duration,
    /// Whether its writes to files may be deferred.
    pub may_write: bool,
    /// What its process can learn and tell without a call.
    pub isolation: Isolation,
}

/// How many signals a process has been sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SignalCount(pub u64);

/// Who else can use the memory of a process. Through memory it learns and tells things that the host does not see.
#[derive(Debug, Clone, Copy)]
pub enum Isolation {
    /// Only its threads.
    Private(SignalCount),
    /// Its parent or its child, during a vfork.
    Vfork,
    /// Other processes, on any node.
    Shared,
}

impl Isolation {
    /// The signals of a process whose memory no other process uses.
    pub fn if_private(self) -> Option<SignalCount> {
        match self {
            Isolation::Private(signals) => Some(signals),
            _ => None,
        }
    }
}
