//! The signal mask that a deputy has during an execve, so that the new program inherits it.
//!
//! The tracer sets it: a call of the deputy would unblock signals that have to stay pending. So the host passes it in the spare
//! arguments of an rt_sigprocmask(2) without a set. That call changes nothing, and returns after the tracer's stop.

use std::sync::mpsc;

use syscalls::wire::WireCall;

use crate::inbox::{Inbox, Order};

/// Has the tracer set the mask of thread `tid` before its next call ends, if `call` carries one.
pub(super) fn set_by(call: &WireCall<'_>, tid: i32, inbox: &Inbox) {
    if i64::from(call.nr) == libc::SYS_rt_sigprocmask && call.offset(1).is_none() {
        let [.., mask, is_set] = call.args;
        let (done, ordered) = mpsc::channel();
        let program = (is_set != 0).then_some(mask);
        inbox.order(Order::SetMask { tid, program, done });
        // Fails if the tracer has ended.
        let _ = ordered.recv();
    }
}
