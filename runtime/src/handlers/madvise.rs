//! madvise(2) about guard pages, which a program knows if its home's kernel has them.

use std::sync::Arc;

use reasons::HomeCall;
use sys::errno::ERESTARTNOINTR;
use sys::guard_pages::{INSTALL, REMOVE};
use syscalls::row::Row;

use crate::forwarding::remote_call::{Verdict, Worker};
use crate::guest::Thread;
use crate::tracer::inbox::Decision;

pub(crate) fn advise(worker: &Worker, thread: &Arc<Thread>, row: &Row, args: &[u64; 6]) -> Verdict {
    let known = worker.supervisor.guard_pages;
    let is_about_guards = [INSTALL, REMOVE].contains(&(args[2] as i32));
    if !is_about_guards || known.at_home && known.here {
        return Verdict::Native;
    }
    let unknown = Verdict::error(libc::EINVAL);
    if !known.at_home {
        return unknown;
    }
    match worker
        .supervisor
        .migrate_home(&thread.process, HomeCall::named(row.name))
    {
        Decision::Leaves => Verdict::Answer(ERESTARTNOINTR),
        // It cannot go: as on a kernel without them, which programs expect.
        Decision::Remains(_) => unknown,
    }
}
