//! setrlimit(2), prlimit64(2): home decides and answers. Limits of memory and CPU time are then set
//! on the body, too, where they take effect.

use image::process_state::memory_locks::Right;
use image::process_state::rlimits;
use sys::limits::{self, Limit};
use syscalls::memory::GuestMemory;

use crate::forwarding::own_calls::{GET_CAPABILITIES, GET_LIMIT};
use crate::forwarding::remote_call::{Syscall, Verdict, Worker};
use crate::guest::Thread;
use crate::guest_memory::Scratch;

pub(crate) fn limit(worker: &mut Worker, Syscall { thread, row, args }: Syscall) -> Verdict {
    let (pid, resource, new) = match i64::from(row.nr) {
        libc::SYS_prlimit64 => (args[0] as i32, args[1] as u32, args[2]),
        _ => (0, args[0] as u32, args[1]),
    };
    let process = &thread.process;
    // Read the limit before the call: the body must get the same one as the deputy.
    let mut wanted = [0; 16];
    let sets = new != 0
        && (pid == 0 || pid == process.pid)
        && rlimits::acts_in_body(resource)
        && thread.memory().read(new, &mut wanted).is_ok();
    let verdict = worker.forward(thread, row, args);
    if sets && matches!(verdict, Verdict::Answer(0)) {
        let [soft, hard] = [0, 8].map(|at| {
            let mut word = [0; 8];
            word.copy_from_slice(&wanted[at..at + 8]);
            u64::from_ne_bytes(word)
        });
        if resource == limits::RLIMIT_MEMLOCK && process.lock_right != Right::No {
            set_lockable(worker, thread);
            return verdict;
        }
        // Fails only if the body is gone.
        let left = rlimits::rest(resource, Limit { soft, hard }, process.spent);
        let _ = rlimits::change(process.outer.raw(), resource, left);
    }
    verdict
}

/// A call that changes credentials, and by them how much memory may be locked.
pub(super) fn credentials(worker: &mut Worker, Syscall { thread, row, args }: Syscall) -> Verdict {
    let verdict = worker.forward(thread, row, args);
    if matches!(verdict, Verdict::Answer(0)) && thread.process.lock_right != Right::No {
        set_lockable(worker, thread);
    }
    verdict
}

/// The body may lock as much memory as its deputy.
fn set_lockable(worker: &mut Worker, thread: &Thread) {
    /// Where our room seems to lie.
    const ROOM: u64 = 0x1000;
    /// _LINUX_CAPABILITY_VERSION_3 of capget(2).
    const VERSION: u64 = 0x2008_0522;
    let mut head = [0; 32];
    head[..8].copy_from_slice(&VERSION.to_le_bytes());
    let capabilities = Scratch::new(ROOM, head);
    let args = [ROOM, ROOM + 8, 0, 0, 0, 0];
    let has_told = worker.internal_call(thread, &GET_CAPABILITIES, &args, &capabilities);
    let limit = Scratch::new(ROOM, [0; 16]);
    let args = [0, limits::RLIMIT_MEMLOCK.into(), 0, ROOM, 0, 0];
    let has_limit = worker.internal_call(thread, &GET_LIMIT, &args, &limit);
    let (Verdict::Answer(0), Verdict::Answer(0)) = (has_told, has_limit) else {
        // The process is ending.
        return;
    };
    let word = |bytes: &[u8], at: usize| {
        let mut word = [0; 8];
        word.copy_from_slice(&bytes[at..at + 8]);
        u64::from_le_bytes(word)
    };
    // Effective and permitted, the lower halves.
    let sets = word(&capabilities.bytes(), 8);
    let right = Right::of_sets(sets & 0xffff_ffff, sets >> 32);
    let limit = limit.bytes();
    let limit = right.extend(Limit {
        soft: word(&limit, 0),
        hard: word(&limit, 8),
    });
    // Fails only if the body is gone.
    let _ = rlimits::change(thread.process.outer.raw(), limits::RLIMIT_MEMLOCK, limit);
}
