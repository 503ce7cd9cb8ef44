//! ioctl(2), also with an unknown command, whose argument may be a pointer to anything. Only a
//! device can interpret such a command; other files return an error without following the pointer.

use protocol::messages::map_query::PROCMAP_QUERY;
use syscalls::row::Route;

use super::{map_query, terminal};
use crate::call::{Syscall, Verdict};
use crate::forwarding::queries::FileStatus;
use crate::forwarding::worker::{Request, Worker, with_gap};
use crate::own_calls::UNKNOWN_CONTROL;

pub(super) fn control(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    if args[1] as u32 == PROCMAP_QUERY {
        return map_query::find(worker, thread, args);
    }
    if terminal::is_change(args[1]) {
        return terminal::change(worker, call);
    }
    let resolved = row.resolve(args);
    if resolved.route != Route::GoHome || resolved.command.is_some() {
        return worker.forward(thread, row, args);
    }
    match worker.status(thread, args[0]) {
        Ok(status) if is_device(&status) => {
            worker.migrate_home(thread, with_gap(row, resolved.gap))
        }
        Ok(_) => {
            let memory = thread.memory();
            worker.forward_once(thread, Request::new(&UNKNOWN_CONTROL, args, &memory))
        }
        Err(verdict) => verdict,
    }
}

/// Whether a file is a device with commands of its own: neither a terminal nor one of the memory
/// devices (null, zero, random).
fn is_device(status: &FileStatus) -> bool {
    const MEMORY: u32 = 1;
    match status.mode & libc::S_IFMT {
        libc::S_IFBLK => true,
        // Virtual and serial terminals; /dev/tty and consoles; pseudo-terminals.
        libc::S_IFCHR => !matches!(libc::major(status.rdev), MEMORY | 4 | 5 | 128..=143),
        _ => false,
    }
}
