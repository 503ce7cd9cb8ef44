//! semctl(2) for all semaphores of a set: how many there are is asked first.

use reasons::HomeCall;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::{Request, Worker};
use crate::guest_memory::{OWN, Scratch};
use crate::own_calls::{GET_SEMAPHORES, SET_SEMAPHORES};

/// Words of `struct semid_ds`, and the index of `sem_nsems`.
const DESCRIPTION_WORDS: usize = 13;
const COUNT_AT: usize = 10;

const GETALL: i32 = 13;
const SETALL: i32 = 17;

pub(super) fn control(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let all = match args[2] as i32 {
        GETALL => &GET_SEMAPHORES,
        SETALL => &SET_SEMAPHORES,
        _ => return worker.forward(thread, row, args),
    };
    let room = Scratch::new([0u64; DESCRIPTION_WORDS]);
    let asked = [args[0], 0, libc::IPC_STAT as u64, OWN, 0, 0];
    match worker.internal_call(thread, row, &asked, &room) {
        Verdict::Answer(0) => {}
        // A set that the caller may write, but not read.
        Verdict::Answer(errno) if errno == -i64::from(libc::EACCES) && args[2] as i32 == SETALL => {
            return worker.migrate_home(thread, HomeCall::named(row.name));
        }
        other => return other,
    }
    let count = room.into_inner()[COUNT_AT];
    // The kernel ignores the fifth argument.
    let args = [args[0], args[1], args[2], args[3], count, 0];
    worker.forward_once(thread, Request::new(all, &args, &thread.memory()))
}
