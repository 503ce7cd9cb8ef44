//! `--move-at`: moves at given forwarded calls, which repeat as no timer does.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use node::api::job::HOME_NODE;
use sys::errno::RESTARTS;
use sys::thread::{STACK_BYTES, lock};
use syscalls::wire::WireCall;

use crate::api::migrate::migrate;
use crate::inbox::Movers;
use crate::job::Job;
use crate::process::deputy::DeputyThread;

/// Interval at which a call checks whether its host has begun the move.
const LOOK_INTERVAL: Duration = Duration::from_micros(200);

/// Counts `call`, which has the number `request` on its lane, and moves its process if that is due. Returns whether the call is
/// interrupted for that; then it must not be executed, and is made again where the process resumes.
pub(super) fn interrupt(
    job: &Arc<Job>,
    thread: &DeputyThread,
    call: &WireCall<'_>,
    request: u64,
) -> bool {
    // No move interrupts an internal call.
    if job.setup.move_at.is_empty() || call.is_internal() {
        return false;
    }
    let count = job.counted_moves.calls.fetch_add(1, SeqCst) + 1;
    let is_new = job.counted_moves.reached.fetch_max(count, SeqCst) < count;
    let mut numbers = job.setup.move_at.iter();
    let Some(step) = numbers.position(|at| is_new && *at == count) else {
        return false;
    };
    let stops = stops(step, thread.deputy.host.node, job.setup.nodes);
    let (job, pid) = (Arc::clone(job), thread.deputy.pid);
    let mover = sys::thread::spawn("counted-move", STACK_BYTES, move || {
        let _turn = lock(&job.counted_moves.turn);
        for node in stops {
            let why = format!("forwarded call {count}");
            let moved = migrate(&job, Movers::with(pid), &node.to_string(), Some(&why));
            tracing::debug!("process {pid} at {why}: {moved:?}");
        }
    });
    while thread.interrupt.load(SeqCst) != request {
        if !mover.as_ref().is_ok_and(|mover| !mover.is_finished()) {
            return false;
        }
        std::thread::sleep(LOOK_INTERVAL);
    }
    true
}

/// Takes a call out of the count that is to be made again. Whether Homenode itself interrupts one depends on the scheduler.
pub(super) fn note_result(job: &Job, call: &WireCall<'_>, result: i64) {
    if !job.setup.move_at.is_empty() && !call.is_internal() && RESTARTS.contains(&result) {
        let one_less = |count: u64| count.checked_sub(1);
        let _ = job
            .counted_moves
            .calls
            .fetch_update(SeqCst, SeqCst, one_less);
    }
}

/// Returns where a process on node `from` goes in this `step`. Calls at home are not forwarded, so it leaves home again at once.
fn stops(step: usize, from: u32, nodes: u32) -> Vec<u32> {
    let next = if from < nodes { from } else { HOME_NODE } + 1;
    match step.is_multiple_of(2) && next != from {
        true => vec![next],
        false => vec![HOME_NODE, from],
    }
}
