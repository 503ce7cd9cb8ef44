//! Reaps the threads of processes that are killed while the tracer is busy with them.
//!
//! The kernel reports the end of a leading thread only when the others have been waited for, ptrace(2). A tracer
//! that waits for the leader alone would wait for ever.

use std::fs;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use image::capture::has_lost_leader;
use sys::ptrace::{self, Change};

/// Interval at which the processes are checked.
const INTERVAL: Duration = Duration::from_millis(100);

/// Does `work` on the processes `pids`, whose leaders end only if they are killed. Returns its result, and the
/// changes of their other threads that are not reported again.
pub(super) fn during<T>(pids: &[i32], work: impl FnOnce() -> T) -> (T, Vec<(i32, Change)>) {
    let (working, over) = mpsc::channel::<()>();
    let reap = move || {
        let mut ends = Vec::new();
        while over.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            for pid in pids.iter().filter(|pid| has_lost_leader(**pid)) {
                let tasks = fs::read_dir(format!("/proc/{pid}/task"))
                    .into_iter()
                    .flatten()
                    .flatten();
                let tids = tasks.filter_map(|task| task.file_name().to_str()?.parse().ok());
                let others = tids.filter(|tid| tid != pid);
                ends.extend(others.filter_map(|tid| ptrace::wait(tid, true).ok()?));
            }
        }
        ends
    };
    thread::scope(|scope| {
        // If the user may have no more threads, the work is done without.
        let reaper = thread::Builder::new().spawn_scoped(scope, reap);
        let result = work();
        drop(working);
        let ends = reaper.ok().and_then(|reaper| reaper.join().ok());
        (result, ends.unwrap_or_default())
    })
}
