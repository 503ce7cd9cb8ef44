//! Calls with a handler of their own: one file per family.

mod cpu_time;
mod deadline;
mod exec;
mod exit;
mod futex;
mod ioctl;
mod kcmp;
mod kill;
pub(crate) mod madvise;
mod map_query;
pub(crate) mod mlock;
mod mmap;
pub(crate) mod mmsg;
mod move_pages;
pub(crate) mod paged_memory;
mod poll;
pub(crate) mod process_vm;
mod rlimit;
mod seccomp;
mod segments;
mod semctl;
mod sigaction;
mod signalfd;
mod sigtimedwait;
mod terminal;
mod vmsplice;

use std::convert::identity;
use std::sync::atomic::Ordering;

use reasons::HomeCall;
use sys::thread::lock;
use syscalls::row::Route;

use crate::forwarding::remote_call::{Syscall, Verdict, Worker};
use crate::forwarding::responder::Responder;

/// Handles a call of route Both or Special, whose notification has this `id`.
pub(crate) fn handle(worker: &mut Worker, call: Syscall, responder: Responder) -> Verdict {
    let Syscall { thread, row, args } = call;
    match i64::from(row.nr) {
        libc::SYS_execve | libc::SYS_execveat => exec::execute(worker, call),
        libc::SYS_mmap if args[3] as i32 & libc::MAP_ANONYMOUS != 0 => Verdict::Native,
        libc::SYS_mmap => mmap::map(worker, call, responder).unwrap_or_else(identity),
        libc::SYS_exit => exit::exit(worker, thread),
        libc::SYS_kcmp => kcmp::compare(worker, call),
        libc::SYS_rt_sigaction => sigaction::set(worker, thread, args),
        libc::SYS_kill | libc::SYS_tkill | libc::SYS_tgkill => kill::kill(worker, call),
        libc::SYS_setuid | libc::SYS_setreuid | libc::SYS_setresuid => {
            // Set this before the call: another thread may see the call's effect before this one
            // returns.
            worker.supervisor.ids_changed.store(true, Ordering::SeqCst);
            rlimit::credentials(worker, call)
        }
        libc::SYS_capset => rlimit::credentials(worker, call),
        libc::SYS_rt_sigqueueinfo | libc::SYS_rt_tgsigqueueinfo => kill::queue(worker, call),
        libc::SYS_ppoll | libc::SYS_pselect6 | libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2 => {
            poll::wait(worker, call)
        }
        libc::SYS_timer_settime
        | libc::SYS_timerfd_settime
        | libc::SYS_mq_timedsend
        | libc::SYS_mq_timedreceive => deadline::wait(worker, call),
        libc::SYS_getrusage => cpu_time::usage(worker, call),
        libc::SYS_times => cpu_time::times(worker, call),
        libc::SYS_setitimer | libc::SYS_getitimer if args[0] != 0 => Verdict::Native,
        libc::SYS_setrlimit | libc::SYS_prlimit64 => rlimit::limit(worker, call),
        libc::SYS_process_vm_readv | libc::SYS_process_vm_writev => process_vm::copy(worker, call),
        libc::SYS_pkey_alloc => {
            // The body has the key. Its capture asks for keys only if the program may have one.
            let common = &thread.process.memory_shared;
            common.has_keys.store(true, Ordering::SeqCst);
            Verdict::Native
        }
        libc::SYS_move_pages => move_pages::move_pages(worker, call),
        libc::SYS_vmsplice => vmsplice::vmsplice(worker, call),
        libc::SYS_sendmmsg | libc::SYS_recvmmsg => mmsg::exchange(worker, call),
        libc::SYS_ioctl => ioctl::control(worker, call),
        libc::SYS_signalfd | libc::SYS_signalfd4 | libc::SYS_timer_create => {
            signalfd::hold(worker, call)
        }
        libc::SYS_rt_sigpending => signalfd::pending(worker, thread, args),
        libc::SYS_rt_sigtimedwait => sigtimedwait::wait(worker, thread, args),
        libc::SYS_prctl => prctl(worker, call),
        libc::SYS_seccomp => seccomp::control(worker, call),
        libc::SYS_shmat => segments::attach(worker, call).unwrap_or_else(identity),
        libc::SYS_shmdt => segments::detach(worker, thread, args),
        libc::SYS_shmctl => segments::control(worker, call),
        libc::SYS_semctl => semctl::control(worker, call),
        _ => worker.forward(thread, row, args),
    }
}

/// prctl(2): by command.
fn prctl(worker: &mut Worker, Syscall { thread, row, args }: Syscall) -> Verdict {
    const FILTER: u64 = libc::SECCOMP_MODE_FILTER as u64;
    const STRICT: u64 = libc::SECCOMP_MODE_STRICT as u64;
    if args[0] == sys::process::JOB_QUERY {
        return Verdict::Answer(1);
    }
    match args[0] as i32 {
        libc::PR_SET_SECCOMP => {
            return match args[1] {
                FILTER => seccomp::install(worker, thread, 0, args[2], row.name),
                STRICT => worker.migrate_home(thread, HomeCall::named(row.name)),
                _ => Verdict::error(libc::EINVAL),
            };
        }
        libc::PR_SET_NAME if worker.supervisor.defer_name(thread, args[1]) => {
            return Verdict::Native;
        }
        libc::PR_GET_SECCOMP if !lock(&thread.process.filters).is_empty() => {
            return Verdict::Answer(FILTER as i64);
        }
        _ => {}
    }
    match row.resolve(args).route {
        Route::Here => Verdict::Native,
        Route::GoHome => worker.migrate_home(thread, HomeCall::named("prctl").for_good()),
        Route::Home | Route::Special => worker.forward(thread, row, args),
        Route::Both => match worker.forward(thread, row, args) {
            Verdict::Answer(result) if result >= 0 => Verdict::Native,
            other => other,
        },
    }
}
