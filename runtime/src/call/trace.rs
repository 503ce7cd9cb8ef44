//! Calls as the user may see them: statistics and the log. Without either, a call costs only a
//! branch more.

use std::time::{Duration, Instant};

use protocol::log::CALL;
use syscalls::row;
use syscalls::trace::{format_call, format_done, format_result};

use crate::guest::Thread;
use crate::latency::Outcome;
use crate::settings::logs_calls;

/// Records a call that is about to be answered. `started`: when it was notified; `None` if calls
/// are not timed.
pub(crate) fn call(
    thread: &Thread,
    nr: u32,
    args: &[u64; 6],
    outcome: Outcome,
    started: Option<Instant>,
) {
    let Some(started) = started else { return };
    let took = started.elapsed();
    thread.process.reports.count_call(nr, outcome, took);
    if logs_calls() {
        log(thread, nr, args, outcome, took);
    }
}

fn log(thread: &Thread, nr: u32, args: &[u64; 6], outcome: Outcome, took: Duration) {
    let memory = thread.memory();
    let (call, result) = match (row(nr), outcome) {
        (None, Outcome::Result(result)) => (format!("syscall_{nr}()"), result.to_string()),
        (None, Outcome::Native) => (format!("syscall_{nr}()"), "? (native)".to_owned()),
        (Some(row), Outcome::Native) => (format_call(row, args, &memory), "? (native)".to_owned()),
        (Some(row), Outcome::Result(result)) => (
            format_done(row, args, result, &memory),
            format_result(row, result),
        ),
    };
    let (tid, seconds) = (thread.tid, took.as_secs_f64());
    tracing::debug!(target: CALL, "[pid {tid}] {call} = {result} <{seconds:.6}>");
}
