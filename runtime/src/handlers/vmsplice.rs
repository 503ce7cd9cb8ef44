//! vmsplice(2): from memory into a pipe, or from a pipe to memory. The descriptor decides.

use protocol::Kind;

use crate::forwarding::own_calls::{FLAGS, VMSPLICE_OUT};
use crate::forwarding::remote_call::{Syscall, Verdict, Worker};

pub(crate) fn vmsplice(worker: &mut Worker, Syscall { thread, row, args }: Syscall) -> Verdict {
    let memory = thread.memory();
    let asked = [args[0], libc::F_GETFL as u64, 0, 0, 0, 0];
    match worker.internal_call(thread, &FLAGS, &asked, &memory) {
        Verdict::Answer(flags) if flags >= 0 => {
            if flags as i32 & libc::O_ACCMODE == libc::O_RDONLY {
                worker.forward_once(thread, Kind::Call, &VMSPLICE_OUT, args, &memory, None)
            } else {
                worker.forward(thread, row, args)
            }
        }
        other => other,
    }
}
