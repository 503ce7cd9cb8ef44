//! prctl(2), by its command.

use reasons::HomeCall;
use syscalls::row::Route;

use super::seccomp;
use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;

const FILTER: u64 = libc::SECCOMP_MODE_FILTER as u64;
const STRICT: u64 = libc::SECCOMP_MODE_STRICT as u64;

pub(super) fn control(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    match args[0] as i32 {
        _ if args[0] == sys::process::JOB_QUERY => Verdict::Answer(1),
        libc::PR_SET_SECCOMP => match args[1] {
            FILTER => seccomp::install(worker, thread, 0, args[2], row.name),
            STRICT => worker.migrate_home(thread, HomeCall::named(row.name)),
            _ => Verdict::error(libc::EINVAL),
        },
        libc::PR_GET_SECCOMP if thread.process.filters.count() > 0 => {
            Verdict::Answer(FILTER as i64)
        }
        _ => match row.resolve(args).route {
            Route::Here => Verdict::Native,
            Route::GoHome => worker.migrate_home(thread, HomeCall::named("prctl").for_good()),
            Route::Home | Route::Special => worker.forward(thread, row, args),
            Route::Both => match worker.forward(thread, row, args) {
                Verdict::Answer(0..) => Verdict::Native,
                other => other,
            },
        },
    }
}
