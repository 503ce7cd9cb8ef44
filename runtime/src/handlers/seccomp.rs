//! seccomp(2), and the commands of prctl(2) for the same. A guest's filter judges the calls of its body
//! here, not those of its deputy. One that needs a listener or a tracer works only at home.

use std::sync::Arc;

use image::process_state::own_filters::{FILTERS_MAX, Filter, KNOWN_FLAGS};
use reasons::HomeCall;
use syscalls::memory::GuestMemory;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest::{Chore, Thread};
use crate::guest_memory::{Literal, OWN};
use crate::own_calls::{ACTION_KNOWN, LISTENER_SIZES, NOTE_FILTER};

const EINVAL: i64 = -(libc::EINVAL as i64);
const EFAULT: i64 = -(libc::EFAULT as i64);
const EACCES: i64 = -(libc::EACCES as i64);
/// Most instructions of a filter, and bytes of one.
const INSTRUCTIONS_MAX: usize = 4096;
const INSTRUCTION_BYTES: usize = 8;

/// seccomp(2).
pub(super) fn control(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let memory = thread.memory();
    match args[0] as u32 {
        libc::SECCOMP_SET_MODE_FILTER => install(worker, thread, args[1], args[2], row.name),
        libc::SECCOMP_SET_MODE_STRICT => worker.migrate_home(thread, HomeCall::named(row.name)),
        libc::SECCOMP_GET_ACTION_AVAIL => {
            worker.internal_call(thread, &ACTION_KNOWN, args, &memory)
        }
        libc::SECCOMP_GET_NOTIF_SIZES => {
            worker.internal_call(thread, &LISTENER_SIZES, args, &memory)
        }
        _ => Verdict::Answer(EINVAL),
    }
}

/// Installs a filter: `at` is the address of its `struct sock_fprog`.
pub(super) fn install(
    worker: &mut Worker,
    thread: &Arc<Thread>,
    flags: u64,
    at: u64,
    call: &str,
) -> Verdict {
    let process = &thread.process;
    let is_for_all = flags & libc::SECCOMP_FILTER_FLAG_TSYNC != 0
        || worker.supervisor.threads.of(process.pid).len() == 1;
    // The kernel checks the flags first, and a listener works only at home.
    let is_known = flags & !KNOWN_FLAGS == 0;
    if !is_known || !is_for_all || process.filters.count() >= FILTERS_MAX {
        return worker.migrate_home(thread, HomeCall::named(call));
    }
    let memory = thread.memory();
    let Ok([count, from]) = memory.read_words(at) else {
        return Verdict::Answer(EFAULT);
    };
    let count = usize::from(count as u16);
    if !(1..=INSTRUCTIONS_MAX).contains(&count) {
        return Verdict::Answer(EINVAL);
    }
    match may_install(worker, thread) {
        Some(true) => {}
        Some(false) => return Verdict::Answer(EACCES),
        None => return Verdict::Gone,
    }
    let mut program = vec![0; count * INSTRUCTION_BYTES];
    if memory.read_some(from, &mut program) != program.len() {
        return Verdict::Answer(EFAULT);
    }
    let Some(filter) = Filter::new(program, flags) else {
        return worker.migrate_home(thread, HomeCall::named(call));
    };
    if !worker
        .supervisor
        .inbox
        .run_behind_call(thread, Chore::Install(filter))
    {
        return Verdict::Gone;
    }
    // The tracer gives the thread the result, before it runs.
    Verdict::Answer(0)
}

/// Whether the deputy may install a filter: it can gain no privileges, or administers the system.
/// `None`: it has ended.
fn may_install(worker: &mut Worker, thread: &Thread) -> Option<bool> {
    const CAP_SYS_ADMIN: u32 = 21;
    let row = syscalls::row(libc::SYS_prctl as u32)?;
    let args = [libc::PR_GET_NO_NEW_PRIVS as u64, 0, 0, 0, 0, 0];
    let no_new_privs = worker.internal_call(thread, row, &args, &Literal(&[]));
    if no_new_privs.result()? == 1 {
        return Some(true);
    }
    match worker.capabilities(thread) {
        Ok([effective, _]) => Some(effective & 1 << CAP_SYS_ADMIN != 0),
        Err(verdict) => verdict.result().map(|_| false),
    }
}

/// Tells home the filters of a process that is about to execute a program, which inherits them.
/// Returns whether that succeeded.
pub(super) fn note(worker: &mut Worker, thread: &Thread) -> bool {
    let filters = thread.process.filters.all();
    filters.iter().enumerate().all(|(index, filter)| {
        let program = filter.program();
        let memory = Literal(program);
        let length = program.len() as u64;
        let args = [index as u64, filter.flags(), OWN, length, 0, 0];
        let noted = worker.internal_call(thread, &NOTE_FILTER, &args, &memory);
        matches!(noted, Verdict::Answer(0))
    })
}
