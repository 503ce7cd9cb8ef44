//! Writes to files that are longer than a forwarded call. The kernel makes each in one piece, so that no other writer of the
//! file gets in between.

use reasons::HomeCall;
use syscalls::Marshalled;
use syscalls::memory::GuestMemory;
use syscalls::row::Row;
use syscalls::wire::{CALL_BYTES_MAX, WHOLE_BYTES_MAX};
use zerocopy::IntoBytes;

use crate::call::Verdict;
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::inbox::Decision;
use crate::own_calls::FLAGS;

/// Returns how many bytes a call writes, if it is one that can write to a file.
fn length(row: &Row, args: &[u64; 6], memory: &dyn GuestMemory) -> Option<u64> {
    match i64::from(row.nr) {
        libc::SYS_write | libc::SYS_pwrite64 => Some(args[2]),
        libc::SYS_writev | libc::SYS_pwritev | libc::SYS_pwritev2 => {
            let mut vectors = vec![[0u64; 2]; args[2].min(libc::UIO_MAXIOV as u64) as usize];
            memory.read(args[1], vectors.as_mut_bytes()).ok()?;
            let length = |[_, length]: &[u64; 2]| *length;
            Some(vectors.iter().map(length).fold(0, u64::saturating_add))
        }
        _ => None,
    }
}

impl Worker {
    /// Has `forward` make a call. If that is a long write to a file, it travels whole, or its process migrates home for it.
    pub(super) fn keep_whole(
        &mut self,
        thread: &Thread,
        (row, args): (&Row, &[u64; 6]),
        forward: impl FnOnce(&mut Worker) -> Verdict,
    ) -> Verdict {
        let bytes = length(row, args, &thread.memory()).unwrap_or(0);
        if bytes <= CALL_BYTES_MAX as u64 || !self.has_position(thread, args[0]) {
            return forward(self);
        }
        if bytes > WHOLE_BYTES_MAX as u64 && self.appends(thread, row, args) {
            let what = format!(
                "{} to append more than {} MiB",
                row.name,
                WHOLE_BYTES_MAX >> 20
            );
            let call = HomeCall::described(row.name, what);
            if let Decision::Leaves = self.supervisor.inbox.migrate_home(&thread.process, call) {
                return Verdict::Answer(sys::errno::ERESTARTNOINTR);
            }
        }
        self.marshalled().set_whole();
        let verdict = forward(self);
        // That also frees the buffer.
        *self.marshalled() = Marshalled::new();
        verdict
    }

    fn appends(&mut self, thread: &Thread, row: &Row, args: &[u64; 6]) -> bool {
        let by_flag =
            i64::from(row.nr) == libc::SYS_pwritev2 && args[5] as i32 & libc::RWF_APPEND != 0;
        let asked = [args[0], libc::F_GETFL as u64, 0, 0, 0, 0];
        let flags = self.internal_call(thread, &FLAGS, &asked, &thread.memory());
        by_flag
            || matches!(flags, Verdict::Answer(flags @ 0..) if flags as i32 & libc::O_APPEND != 0)
    }
}
