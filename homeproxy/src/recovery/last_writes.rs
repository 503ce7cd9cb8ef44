//! Writes the output that is held for a killed deputy.

use std::sync::Arc;
use std::time::Duration;

use sys::thread::SMALL_STACK_BYTES;

use crate::inbox::{Inbox, Order};
use crate::process::deputy::Deputy;

/// Longest wait for room in a pipe or a terminal. The writes are made later then.
const ROOM_TIMEOUT: Duration = Duration::from_secs(2);

/// Answers [`Question::LastWrites`](crate::tracer::Question::LastWrites).
pub(crate) fn finish(inbox: &Arc<Inbox>, deputy: Arc<Deputy>) {
    let inbox = Arc::clone(inbox);
    let finish = move || {
        deputy.recovery().finish_output(ROOM_TIMEOUT);
        inbox.order(Order::WritesFinished { pid: deputy.pid });
    };
    if sys::thread::spawn("last-writes", SMALL_STACK_BYTES, finish.clone()).is_err() {
        finish();
    }
}
