//! vmsplice(2): from memory into a pipe, or from a pipe to memory. The descriptor decides.

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::{Request, Worker};
use crate::own_calls::{FLAGS, VMSPLICE_OUT};

pub(super) fn vmsplice(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let memory = thread.memory();
    let asked = [args[0], libc::F_GETFL as u64, 0, 0, 0, 0];
    match worker.internal_call(thread, &FLAGS, &asked, &memory) {
        Verdict::Answer(flags) if flags >= 0 => {
            if flags as i32 & libc::O_ACCMODE == libc::O_RDONLY {
                worker.forward_once(thread, Request::new(&VMSPLICE_OUT, args, &memory))
            } else {
                worker.forward(thread, row, args)
            }
        }
        other => other,
    }
}
