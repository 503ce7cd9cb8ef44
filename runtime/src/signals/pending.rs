//! Pending and blocked signals of a thread, as proc_pid_status(5) shows them.

use sys::proc_text::set_field;

use crate::host_tid::HostTid;

/// Pending and blocked signals of a thread. Those pending for its process are included.
pub(crate) struct Sets {
    pub(crate) pending: u64,
    /// Those of `pending` that only this thread can receive.
    pub(crate) own: u64,
    pub(crate) blocked: u64,
}

/// Reads the sets of thread `outer`; `None`: it has ended.
pub(crate) fn sets(outer: HostTid) -> Option<Sets> {
    let status = sys::proc_text::read(format!("/proc/{outer}/status")).ok()?;
    let set = |name| set_field(&status, name);
    Some(Sets {
        pending: set("SigPnd:")? | set("ShdPnd:")?,
        own: set("SigPnd:")?,
        blocked: set("SigBlk:")?,
    })
}

/// Signals that a thread blocks.
pub(crate) fn blocked(outer: HostTid) -> u64 {
    sets(outer).map_or(0, |sets| sets.blocked)
}

pub(crate) const fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}
