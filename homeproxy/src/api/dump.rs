//! The flight recorders of all nodes of the job. Nothing here waits for the tracer, which may be what hangs.

use std::sync::mpsc;
use std::time::Instant;

use node::api::job::{DUMP_EVENTS_MAX, DUMP_LINES_MAX, DUMP_TIMEOUT};
use sys::thread::SMALL_STACK_BYTES;

use crate::job::Job;

/// Returns the `last` events and calls, and what each thread waits for.
pub(super) fn dump(job: &Job, last: usize) -> Vec<String> {
    let mut recordings = vec![recorder::recording()];
    let deadline = Instant::now() + DUMP_TIMEOUT;
    let asked = job.hosts.all_ready().into_iter().map(|host| {
        let (sender, answer) = mpsc::channel();
        let node = format!("node{} is {}", host.node, host.name);
        let ask = move || drop(sender.send(host.inspector.recording()));
        // Without a thread there is no answer, which is reported.
        let _ = sys::thread::spawn("dump", SMALL_STACK_BYTES, ask);
        (node, answer)
    });
    let mut lines = vec![format!("Homenode {}", env!("CARGO_PKG_VERSION"))];
    for (node, answer) in Vec::from_iter(asked) {
        match answer.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Some(recording)) => {
                recordings.push(recording);
                lines.push(node);
            }
            _ => lines.push(format!("{node}, and has not answered")),
        }
    }
    lines.extend(recorder::merge(&recordings, last.min(DUMP_EVENTS_MAX)));
    lines.truncate(DUMP_LINES_MAX);
    lines
}
