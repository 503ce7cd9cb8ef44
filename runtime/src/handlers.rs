//! Calls that their row in the table cannot describe alone. Each family has a file.
//!
//! To add a handler:
//!
//! 1. Give the call's row the route `Special`, in `crates/syscalls/src/table/`; or `Both`, if the kernels of body and deputy both
//!    make the call. `CONTRIBUTING.md` says how to test it and to renew its documentation.
//! 2. Write a [`Handler`] in a file named after the call. It can [forward](Worker::forward) the call, make
//!    [internal calls](Worker::internal_call) at home, or let the kernel here execute it ([`Verdict::Native`]).
//! 3. Name it in [`of`]. A test fails if such a row has no handler.

mod arch_prctl;
pub(crate) mod cpu_time;
mod deadline;
mod exec;
mod exit;
mod futex;
mod io_uring;
mod ioctl;
mod kcmp;
mod kill;
mod madvise;
mod map_query;
pub(crate) mod memory_policy;
mod mlock;
mod mmap;
mod mmsg;
mod move_pages;
pub(crate) mod paged_memory;
mod personality;
pub(crate) mod pinning;
mod poll;
mod prctl;
mod process_vm;
mod rlimit;
mod seccomp;
mod segments;
mod semctl;
mod sigaction;
mod signalfd;
mod sigtimedwait;
mod terminal;
mod vmsplice;

use reasons::HomeCall;
use syscalls::filter::LOCK_CALLS;
use syscalls::row::{Route, Row};

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::inbox::Decision;

/// Decides what becomes of a call, while its thread waits.
type Handler = fn(&mut Worker, Syscall) -> Verdict;

/// Returns the handler of call `nr`, if it has one.
fn of(nr: u32) -> Option<Handler> {
    Some(match i64::from(nr) {
        libc::SYS_execve | libc::SYS_execveat => exec::execute,
        libc::SYS_exit => exit::exit,
        libc::SYS_kcmp => kcmp::compare,
        libc::SYS_personality => personality::set,
        libc::SYS_prctl => prctl::control,
        libc::SYS_arch_prctl => arch_prctl::control,
        libc::SYS_seccomp => seccomp::control,
        libc::SYS_setrlimit | libc::SYS_prlimit64 => rlimit::limit,
        libc::SYS_setuid | libc::SYS_setreuid | libc::SYS_setresuid => rlimit::set_user,
        libc::SYS_capset => rlimit::credentials,

        libc::SYS_mmap => mmap::map,
        libc::SYS_mremap => mmap::remap,
        libc::SYS_madvise => madvise::advise,
        _ if LOCK_CALLS.contains(&nr) => mlock::lock,
        libc::SYS_move_pages => move_pages::move_pages,
        libc::SYS_pkey_alloc => mmap::allocate_key,
        libc::SYS_process_vm_readv | libc::SYS_process_vm_writev => process_vm::copy,
        libc::SYS_shmat => segments::attach,
        libc::SYS_shmdt => segments::detach,
        libc::SYS_shmctl => segments::control,
        libc::SYS_semctl => semctl::control,

        libc::SYS_rt_sigaction => sigaction::set,
        libc::SYS_kill | libc::SYS_tkill | libc::SYS_tgkill => kill::kill,
        libc::SYS_rt_sigqueueinfo | libc::SYS_rt_tgsigqueueinfo => kill::queue,
        libc::SYS_signalfd | libc::SYS_signalfd4 | libc::SYS_timer_create => signalfd::hold,
        libc::SYS_rt_sigpending => signalfd::pending,
        libc::SYS_rt_sigtimedwait => sigtimedwait::wait,

        libc::SYS_ppoll | libc::SYS_pselect6 | libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2 => {
            poll::wait
        }
        libc::SYS_timer_settime
        | libc::SYS_timerfd_settime
        | libc::SYS_mq_timedsend
        | libc::SYS_mq_timedreceive => deadline::wait,
        libc::SYS_getrusage => cpu_time::usage,
        libc::SYS_times => cpu_time::times,
        libc::SYS_setitimer | libc::SYS_getitimer => cpu_time::interval_timer,

        libc::SYS_io_uring_setup => io_uring::set_up,
        libc::SYS_ioctl => ioctl::control,
        libc::SYS_sendmmsg | libc::SYS_recvmmsg => mmsg::exchange,
        libc::SYS_vmsplice => vmsplice::vmsplice,
        _ => return None,
    })
}

/// Has a call made by its handler, or where its row says.
pub(crate) fn handle(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row) = (call.thread, call.row);
    let supervisor = &worker.supervisor;
    if let Some(limit) =
        supervisor
            .settings
            .limits
            .met_by_call(thread.outer, row.nr.into(), call.args)
        && let Decision::Leaves = supervisor.inbox.migrate_home_for(&thread.process, limit)
    {
        return Verdict::Answer(sys::errno::ERESTARTNOINTR);
    }
    let verdict = match (of(row.nr), row.route) {
        (Some(handler), _) => handler(worker, call),
        (None, Route::Here) => Verdict::Native,
        (None, Route::Home | Route::Both | Route::Special) => {
            worker.forward(thread, row, call.args)
        }
        (None, Route::GoHome) => worker.migrate_home(thread, home_call(row)),
    };
    match verdict {
        Verdict::Native => paged_memory::check(worker, call),
        verdict => verdict,
    }
}

/// Describes the call of a `row` that works only at home.
fn home_call(row: &Row) -> HomeCall {
    let call = HomeCall::named(row.name);
    match i64::from(row.nr) {
        libc::SYS_iopl | libc::SYS_ioperm | libc::SYS_modify_ldt => call.for_good(),
        _ => call,
    }
}

#[cfg(test)]
mod tests {
    use syscalls::X86_64;
    use syscalls::filter::{self, Action};

    use super::*;

    #[test]
    fn the_table_and_the_list_of_handlers_agree() {
        let rules = filter::rules();
        let is_traced = |row: &Row| {
            rules
                .iter()
                .any(|rule| rule.nr == row.nr && rule.action == Action::Trace)
        };
        let differs = |row: &&Row| match row.route {
            Route::Special | Route::Both => of(row.nr).is_none() && !is_traced(row),
            // libuv's call fails on the host.
            Route::GoHome if row.name == "io_uring_setup" => of(row.nr).is_none(),
            Route::Home | Route::GoHome => of(row.nr).is_some(),
            // Some are notified under a condition.
            Route::Here => false,
        };
        let names = Vec::from_iter(X86_64.iter().filter(differs).map(|row| row.name));
        assert_eq!(names, [""; 0]);
    }
}
