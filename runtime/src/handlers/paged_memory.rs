//! Calls that a guest makes on its host, while it runs apart: they may concern paged objects
//! ([`syscalls::filter::APART_CALLS`]).

use image::schema::PAGE_BYTES;
use protocol::messages::coherence::Question;
use reasons::HomeCall;
use sys::errno::ERESTARTNOINTR;
use sys::thread::lock;
use syscalls::GuestMemory;
use syscalls::row::{Arg, Row, Size};

use super::{futex, pinning};
use crate::call::{Syscall, Verdict};
use crate::clone::Birth;
use crate::coherence::spaces::Apart;
use crate::forwarding::worker::Worker;
use crate::guest::{Chore, Thread};

/// Bytes behind a pointer that the kernel may use, unless the call has a length: more than `struct rusage`.
const POINTED_BYTES: u64 = 256;
const SIGSET_BYTES: u64 = 8;

/// Decides again about a call that the kernel here was to execute.
pub(crate) fn check(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let Some(apart) = thread.process.memory.apart() else {
        return Verdict::Native;
    };
    let is_paged = |at, bytes| is_paged(thread, at, bytes);
    let has = |index: usize, flag: i32| args[index] & flag as u64 != 0;
    let is_read_only =
        || lock(&apart.read_only).overlaps(&(args[0]..args[0].saturating_add(args[1].max(1))));
    let leaves = || pinning::leave_before(worker, thread, reason(row));
    if would_pin(thread, row, args) && leaves() {
        return Verdict::Answer(ERESTARTNOINTR);
    }
    let needs_home = match i64::from(row.nr) {
        libc::SYS_futex => return futex::call(worker, thread, apart, args),
        libc::SYS_mprotect if is_read_only() => return Verdict::error(libc::EACCES),
        libc::SYS_mremap if is_read_only() => true,
        libc::SYS_mprotect => false,
        libc::SYS_mmap if !has(3, libc::MAP_FIXED) => false,
        libc::SYS_mremap if has(3, libc::MREMAP_FIXED) && is_paged(args[4], args[2]) => {
            return remap(worker, thread, apart);
        }
        libc::SYS_mmap
        | libc::SYS_munmap
        | libc::SYS_mremap
        | libc::SYS_madvise
        | libc::SYS_msync
            if !is_paged(args[0], args[1]) =>
        {
            false
        }
        libc::SYS_mmap | libc::SYS_munmap | libc::SYS_mremap => {
            return remap(worker, thread, apart);
        }
        libc::SYS_madvise => return advise(thread, apart, args),
        libc::SYS_msync => return sync(thread, apart, args),
        libc::SYS_mlock | libc::SYS_mlock2 | libc::SYS_getrandom => is_paged(args[0], args[1]),
        libc::SYS_mlockall | libc::SYS_futex_waitv => true,
        libc::SYS_mincore => is_paged(args[2], args[1].div_ceil(PAGE_BYTES)),
        libc::SYS_sigaltstack if points_into(thread, row, args) => true,
        libc::SYS_sigaltstack => {
            // stack_t: address, flags, size.
            let stack = thread.memory().read_words(args[0]);
            stack.is_ok_and(|[at, _, bytes]| is_paged(at, bytes))
        }
        _ if row.name == "futex_requeue" => true,
        _ => points_into(thread, row, args),
    };
    match needs_home {
        true => worker.migrate_home(thread, reason(row)),
        false => Verdict::Native,
    }
}

/// Whether a process cannot migrate any more after this call, or may not be able to.
fn would_pin(thread: &Thread, row: &Row, args: &[u64; 6]) -> bool {
    const ARCH_REQ_XCOMP_PERM: u64 = 0x1023;
    const ARCH_SHSTK_ENABLE: u64 = 0x5001;
    match row.name {
        "map_shadow_stack" => true,
        "arch_prctl" => matches!(args[0], ARCH_REQ_XCOMP_PERM | ARCH_SHSTK_ENABLE),
        "madvise" => {
            args[2] as i32 == sys::guard_pages::INSTALL && is_paged(thread, args[0], args[1])
        }
        _ => false,
    }
}

/// Names a call of the clone family that a process which runs apart makes at home.
pub(crate) fn hinders_birth(thread: &Thread, birth: &Birth) -> Option<HomeCall> {
    thread.process.memory.apart()?;
    let uses_paged = birth.addresses().iter().any(|at| is_paged(thread, *at, 1));
    uses_paged
        .then(|| HomeCall::described("clone", "clone with memory that it shares with other nodes"))
}

/// Whether some of the `bytes` from address `at` on belong to a paged object.
pub(crate) fn is_paged(thread: &Thread, at: u64, bytes: u64) -> bool {
    let apart = thread.process.memory.apart();
    apart.is_some_and(|apart| !apart.areas(thread.outer, at, bytes.max(1)).is_empty())
}

/// Whether a call points into a paged object. The kernel here would not wait for the page.
pub(crate) fn points_into(thread: &Thread, row: &Row, args: &[u64; 6]) -> bool {
    // As exactly as possible: the top of a thread's stack often lies right below a semaphore.
    let pointed = |index| match row.arg(index) {
        Arg::Int | Arg::Int32 | Arg::Fd => None,
        Arg::In(Size::Bytes(bytes))
        | Arg::Out(Size::Bytes(bytes))
        | Arg::InOutAny(Size::Bytes(bytes)) => Some(bytes.into()),
        _ if i64::from(row.nr) == libc::SYS_rt_sigprocmask => Some(SIGSET_BYTES),
        _ => Some(POINTED_BYTES),
    };
    (0..row.args.len())
        .any(|index| pointed(index).is_some_and(|bytes| is_paged(thread, args[index], bytes)))
}

/// Names a call that brings its process home, for the user.
pub(crate) fn reason(row: &Row) -> HomeCall {
    HomeCall::described(
        row.name,
        format!("{} with memory that it shares with other nodes", row.name),
    )
}

/// Has the mappings listed again behind the call.
fn remap(worker: &Worker, thread: &Thread, apart: &Apart) -> Verdict {
    match worker
        .supervisor
        .inbox
        .run_behind_call(thread, Chore::Remap(apart.begin_change()))
    {
        true => Verdict::Native,
        false => Verdict::Gone,
    }
}

/// madvise(2). The kernel here must neither make holes in a paged object nor fill them.
fn advise(thread: &Thread, apart: &Apart, &[at, bytes, advice, ..]: &[u64; 6]) -> Verdict {
    const COLLAPSE: i32 = 25;
    match advice as i32 {
        _ if at % PAGE_BYTES != 0 => Verdict::Native,
        libc::MADV_POPULATE_READ | libc::MADV_POPULATE_WRITE | libc::MADV_HUGEPAGE | COLLAPSE => {
            Verdict::Answer(0)
        }
        libc::MADV_REMOVE => {
            for area in apart.areas(thread.outer, at, bytes) {
                for page in (area.start.max(at)..area.end.min(at.saturating_add(bytes)))
                    .step_by(PAGE_BYTES as usize)
                {
                    if thread
                        .memory()
                        .write(page, &[0; PAGE_BYTES as usize])
                        .is_err()
                    {
                        return Verdict::error(libc::EACCES);
                    }
                }
            }
            Verdict::Answer(0)
        }
        _ => Verdict::Native,
    }
}

/// msync(2).
fn sync(thread: &Thread, apart: &Apart, &[at, bytes, flags, ..]: &[u64; 6]) -> Verdict {
    apart.coherence.write_back();
    let areas = apart
        .areas(thread.outer, at, bytes)
        .into_iter()
        .filter(|_| flags as i32 & libc::MS_SYNC != 0);
    let mut results = areas.map(|area| apart.coherence.ask(Question::Sync(area.spot.object)));
    results
        .find(|result| *result < 0)
        .map_or(Verdict::Native, Verdict::Answer)
}
