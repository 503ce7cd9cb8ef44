//! madvise(2) about guard pages, which a program knows if its home's kernel has them.

use reasons::HomeCall;
use sys::errno::ERESTARTNOINTR;
use sys::guard_pages::{INSTALL, REMOVE};

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::inbox::Decision;

pub(super) fn advise(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let known = worker.supervisor.settings.guard_pages;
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
        .inbox
        .migrate_home(&thread.process, HomeCall::named(row.name))
    {
        Decision::Leaves => Verdict::Answer(ERESTARTNOINTR),
        // It cannot go: as on a kernel without them, which programs expect.
        Decision::Remains(_) => unknown,
    }
}
