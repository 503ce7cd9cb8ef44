//! ppoll(2), pselect6(2), epoll_pwait(2): they wait at home, with a temporary signal mask that must
//! be in force here.
//!
//! The forwarded call has no mask; the runtime remembers it meanwhile. When a signal is due that
//! only the temporary mask lets through, the thread is stopped and made to execute rt_sigsuspend
//! with that mask. So the kernel here delivers the signal under the right mask and restores the old
//! one.

use std::cell::RefCell;
use std::sync::Arc;

use sys::errno::{ERESTARTNOHAND, RESTARTS};
use syscalls::memory::GuestMemory;
use syscalls::row::Row;

use super::paged_memory;
use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::{Request, Worker};
use crate::guest::{Chore, TemporaryMask, Thread};
use crate::guest_memory::BodyMemory;
use crate::signalling;

const EINTR: i64 = -(libc::EINTR as i64);

pub(super) fn wait(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let memory = thread.memory();
    let mut args = *args;
    // Index of the argument with the mask's address. For pselect6 it points to the address and the
    // size.
    let index = match i64::from(row.nr) {
        libc::SYS_ppoll => 3,
        libc::SYS_pselect6 => 5,
        _ => 4,
    };
    let word = |at| memory.read_word(at);
    let mut at = args[index];
    let mut bytes = args[if index == 3 { 4 } else { 5 }];
    if row.nr == libc::SYS_pselect6 as u32 && at != 0 {
        (at, bytes) = match (word(at), word(at.wrapping_add(8))) {
            (Ok(inner), Ok(bytes)) => (inner, bytes),
            // Home returns the error, in the kernel's order of checks.
            _ => return worker.forward(thread, row, &args),
        };
    }
    let mask = match word(at) {
        Ok(mask) if at != 0 && bytes == 8 => mask,
        _ => return worker.forward(thread, row, &args),
    };
    if paged_memory::is_paged(thread, at, bytes) {
        // The kernel here would read the mask for rt_sigsuspend.
        return worker.migrate_home(thread, paged_memory::reason(row));
    }
    const NEVER_BLOCKED: u64 = 1 << (libc::SIGKILL - 1) | 1 << (libc::SIGSTOP - 1);
    let temporary = TemporaryMask {
        mask: mask & !NEVER_BLOCKED,
        at,
    };
    args[index] = 0;
    if index == 3 {
        args[4] = 8;
    }
    // Keep the mask in force until the answer, also between two requests if the call is repeated at
    // home: an ignored signal that nothing blocks on arrival is dropped, a blocked one stays
    // pending.
    thread.call.set_mask(Some(temporary));
    let verdict = wait_under(worker, thread, row, args, temporary);
    thread.call.set_mask(None);
    verdict
}

/// Forwards the call, with `temporary` in force here.
fn wait_under(
    worker: &mut Worker,
    thread: &Arc<Thread>,
    row: &'static Row,
    args: [u64; 6],
    temporary: TemporaryMask,
) -> Verdict {
    let memory = thread.memory();
    if !signalling::is_due(thread, Some(temporary)) {
        let request = Request {
            mask: Some(temporary),
            ..Request::new(row, &args, &memory)
        };
        let verdict = worker.forward_once(thread, request);
        return finish(worker, thread, verdict, temporary);
    }
    // A signal is pending already: it ends the call, unless a descriptor is ready now.
    match now(worker, thread, row, args) {
        Verdict::Answer(0) => finish(worker, thread, Verdict::Answer(EINTR), temporary),
        other => other,
    }
}

/// Makes the call without waiting.
fn now(worker: &mut Worker, thread: &Thread, row: &'static Row, mut args: [u64; 6]) -> Verdict {
    let (nr, timeout) = match i64::from(row.nr) {
        libc::SYS_ppoll => (libc::SYS_poll, 2),
        libc::SYS_pselect6 => (libc::SYS_pselect6, 4),
        _ => (libc::SYS_epoll_wait, 3),
    };
    let memory = Looked {
        memory: thread.memory(),
        written: RefCell::default(),
    };
    args[timeout] = if nr == libc::SYS_pselect6 { ZEROS } else { 0 };
    let verdict = match syscalls::row(nr as u32) {
        Some(row) => worker.internal_call(thread, row, &args, &memory),
        None => Verdict::Gone,
    };
    // After 0 a signal ends the call, which leaves the sets as they are, or the call is repeated
    // with them.
    if nr != libc::SYS_pselect6 || !matches!(verdict, Verdict::Answer(0)) {
        memory.write();
    }
    verdict
}

/// Address at which sixteen zeros appear: a timeout of zero.
const ZEROS: u64 = 0x1000;

/// The guest's memory, with zeros at an address that no program uses. Writes are held back.
struct Looked<'a> {
    memory: BodyMemory<'a>,
    written: RefCell<Vec<(u64, Vec<u8>)>>,
}

impl Looked<'_> {
    /// Carries out the writes that were held back.
    fn write(self) {
        for (at, bytes) in self.written.into_inner() {
            // Ignore the error: another thread has unmapped memory that was writable a moment ago.
            let _ = self.memory.write(at, &bytes);
        }
    }
}

impl GuestMemory for Looked<'_> {
    fn read_some(&self, at: u64, into: &mut [u8]) -> usize {
        if at == ZEROS {
            into.fill(0);
            return into.len();
        }
        self.memory.read_some(at, into)
    }

    fn write_some(&self, at: u64, from: &[u8]) -> usize {
        if at == ZEROS {
            return from.len();
        }
        let writable = self.memory.writable(at, from.len() as u64) as usize;
        let written = from[..writable.min(from.len())].to_vec();
        self.written.borrow_mut().push((at, written));
        writable
    }

    fn writable(&self, at: u64, bytes: u64) -> u64 {
        if at == ZEROS {
            return bytes;
        }
        self.memory.writable(at, bytes)
    }
}

fn finish(
    worker: &Worker,
    thread: &Arc<Thread>,
    verdict: Verdict,
    temporary: TemporaryMask,
) -> Verdict {
    let Verdict::Answer(result) = verdict else {
        return verdict;
    };
    if !(result == EINTR || RESTARTS.contains(&result)) {
        return Verdict::Answer(result);
    }
    if thread.process.is_leaving() && !signalling::is_due(thread, Some(temporary)) {
        return Verdict::Answer(ERESTARTNOHAND);
    }
    if !worker
        .supervisor
        .inbox
        .run_behind_call(thread, Chore::Suspend(temporary))
    {
        return Verdict::Gone;
    }
    Verdict::Answer(ERESTARTNOHAND)
}
