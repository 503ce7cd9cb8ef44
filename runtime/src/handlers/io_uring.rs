//! io_uring_setup(2): a ring works only at home, but [libuv does without](optional_ring).

use image::capture::{maps, optional_ring};
use image::interrupted_calls::stack_pointer;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;

pub(super) fn set_up(worker: &mut Worker, call: Syscall) -> Verdict {
    let (outer, files) = (call.thread.outer, &worker.supervisor.files.local);
    let mappings = || {
        let text = std::fs::read(format!("/proc/{outer}/maps")).ok()?;
        Some(maps::at_home(&text, |inode, name| {
            files.home_of(inode, name)
        }))
    };
    let stack = || stack_pointer(outer.raw());
    match optional_ring::is_asked_for(outer.raw(), call.args, stack, mappings) {
        true => Verdict::Answer(optional_ring::REFUSED),
        false => worker.migrate_home(call.thread, super::home_call(call.row)),
    }
}
