//! Finds pipes that are worth a [shortcut](crate::pipes), by the reads that are forwarded.

use syscalls::Row;

use super::worker::Worker;
use crate::guest::Thread;
use crate::pipe_keeper;

/// Counts a call that home has made, if it was a read. Now and then tries a shortcut for its descriptor.
pub(super) fn count(
    worker: &mut Worker,
    thread: &Thread,
    (row, args): (&Row, &[u64; 6]),
    result: i64,
) {
    let reads = matches!(i64::from(row.nr), libc::SYS_read | libc::SYS_readv) && result > 0;
    if !reads || !worker.supervisor.settings.writes_behind || !thread.pipes.count_read_at_home() {
        return;
    }
    if let Ok(status) = worker.status(thread, args[0])
        && status.mode & libc::S_IFMT == libc::S_IFIFO
    {
        pipe_keeper::start(&worker.supervisor, status.inode);
    }
}
