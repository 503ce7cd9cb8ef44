//! The deadlines of sleeping threads whose calls any signal would end, even one that they ignore.

use std::collections::HashMap;

use sys::proc_text::{self, set_field, status_field};
use syscalls::interruption::Interruption;

use super::wait_start::{self, Seen};
use super::{SYS_IO_PGETEVENTS, Unfinished};

/// Calls that return EINTR after any signal, even without a handler, signal(7). So do those on a socket with a timeout.
pub(super) const ENDED_BY_ANY: [i64; 8] = [
    libc::SYS_io_getevents,
    libc::SYS_io_uring_enter,
    libc::SYS_epoll_wait,
    libc::SYS_epoll_pwait,
    libc::SYS_epoll_pwait2,
    libc::SYS_semop,
    libc::SYS_semtimedop,
    libc::SYS_rt_sigtimedwait,
];

/// By thread: the line of `/proc/TID/syscall`, and the wait.
#[derive(Default)]
pub(super) struct ObservedWaits(HashMap<i32, (String, Seen)>);

fn call_of(tid: i32) -> String {
    proc_text::read(format!("/proc/{tid}/syscall")).unwrap_or_default()
}

/// Whether the kernel forgets the deadline of call `nr` at a signal.
fn loses_deadline(nr: u32) -> bool {
    let column = Interruption::of(nr);
    ENDED_BY_ANY.contains(&nr.into())
        || i64::from(nr) == SYS_IO_PGETEVENTS
        || column.receives.or(column.sends).is_some()
}

/// Whether thread `tid` has stopped, or is about to for a signal. In this order: it takes the signal first.
fn is_signalled(tid: i32) -> bool {
    let status = proc_text::status(tid);
    let set = |name| set_field(&status, name).unwrap_or(0);
    (set("SigPnd:") | set("ShdPnd:")) & !set("SigBlk:") != 0
        || status_field(&proc_text::status(tid), "State:")
            .is_some_and(|state| state.starts_with('t'))
}

impl ObservedWaits {
    /// Brings the entry of thread `tid` of this node up to date.
    pub(super) fn observe(&mut self, tid: i32) {
        let call = call_of(tid);
        if self.0.get(&tid).is_some_and(|(known, seen)| {
            *known == call && seen.is_current(tid) || is_signalled(tid)
        }) {
            return;
        }
        let nr = call.split(' ').next().and_then(|nr| nr.parse().ok());
        match nr
            .is_some_and(loses_deadline)
            .then(|| wait_start::of_blocked(tid))
        {
            Some(Some(seen)) => self.0.insert(tid, (call, seen)),
            _ => self.0.remove(&tid),
        };
    }

    /// Returns the wait that was observed, if thread `tid` has stopped in that very call.
    pub(super) fn take(&mut self, tid: i32) -> Option<Unfinished> {
        let (call, seen) = self.0.remove(&tid)?;
        seen.if_of(tid).filter(|_| call == call_of(tid))
    }
}
