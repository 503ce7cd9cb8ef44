//! mlock(2) and its relatives, where a body may lock less memory than its deputy: what the kernel here would refuse is done
//! at home.

use reasons::HomeCall;
use sys::errno::ERESTARTNOINTR;
use sys::limits;
use sys::proc_text::size_field;
use syscalls::row::Row;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::host_tid::HostTid;
use crate::inbox::Decision;

pub(super) fn lock(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let process = &thread.process;
    if !process.memory.has_unheld_locks() && is_within_limit(thread.outer, row, args) {
        return Verdict::Native;
    }
    match worker
        .supervisor
        .inbox
        .migrate_home(process, HomeCall::named(row.name))
    {
        Decision::Leaves => Verdict::Answer(ERESTARTNOINTR),
        // It cannot go: as far as this node allows.
        Decision::Remains(_) => Verdict::Native,
    }
}

/// Whether a call of body `outer` has the same result here as at home.
fn is_within_limit(outer: HostTid, row: &Row, args: &[u64; 6]) -> bool {
    let status = sys::proc_text::status(outer.raw());
    let bytes = |name| size_field(&status, name);
    let limit = limits::get(outer.raw(), limits::RLIMIT_MEMLOCK).map_or(0, |limit| limit.soft);
    let fits = |locked: Option<u64>| locked.is_some_and(|locked| limit > 0 && locked <= limit);
    match i64::from(row.nr) {
        libc::SYS_mlock | libc::SYS_mlock2 => {
            fits(bytes("VmLck:").map(|locked| locked.saturating_add(args[1])))
        }
        libc::SYS_mlockall => args[0] & libc::MCL_FUTURE as u64 == 0 && fits(bytes("VmSize:")),
        _ => true,
    }
}
