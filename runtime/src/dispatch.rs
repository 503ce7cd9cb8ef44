//! The path of a notified call: where it is executed, and what its thread is answered.
//!
//! [`serve`] decodes it, [answers it here](crate::forwarding::delegated) or [forwards](crate::forwarding::forward) it as the table says, and
//! replies.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use image::interrupted_calls::Unfinished;
use image::interrupted_calls::begun::BegunCall;
use reasons::HomeCall;
use recorder::Call;
use sys::errno::{ERESTARTNOINTR, RESTARTS};
use sys::seccomp::{NOWHERE, Notification};
use sys::thread::lock;
use syscalls::descriptors;
use syscalls::filter::LOCK_CALLS;
use syscalls::row;
use syscalls::row::{Route, Row};

use crate::forwarding::delegated::Miss;
use crate::forwarding::interrupted::Resumed;
use crate::forwarding::latency::Outcome;
use crate::forwarding::remote_call::{Syscall, Verdict, Worker};
use crate::forwarding::responder::Responder;
use crate::forwarding::trace;
use crate::forwarding::workers::Serve;
use crate::guest::{HostTid, Task, Thread};
use crate::handlers;
use crate::supervisor::Supervisor;

const ENOSYS: i64 = -(libc::ENOSYS as i64);

/// Returns what makes a new worker of a listener.
pub(crate) fn workers(supervisor: &Arc<Supervisor>) -> Box<dyn Fn() -> Serve + Send + Sync> {
    let supervisor = Arc::clone(supervisor);
    Box::new(move || {
        let mut worker = Worker::new(Arc::clone(&supervisor));
        Box::new(move |listener, notified| {
            serve(
                &mut worker,
                Responder::Notified(listener, notified.id),
                notified,
            )
        })
    })
}

/// Serves one notification.
pub(crate) fn serve(worker: &mut Worker, responder: Responder, notified: &Notification) {
    let Some(thread) = worker
        .supervisor
        .threads
        .get(HostTid::from_kernel(notified.tid))
    else {
        // The thread has ended, and the tracer has reaped it.
        return drop(responder.respond(Some(ENOSYS)));
    };
    let is_captured = thread.process.is_captured();
    if is_captured || notified.ip == NOWHERE {
        return pass_to_tracer(&thread, responder, notified, is_captured);
    }
    recorder::call(thread.tid, notified.nr as u32, Call::Begins);
    worker.supervisor.objects.end_mapping(thread.tid);
    let begun = lock(&thread.state).begun.take();
    let call = match Resumed::begin(worker, &thread, notified) {
        Ok(call) => call,
        Err(done) => {
            hold(worker, responder, notified);
            return drop(responder.respond(Some(done as i64)));
        }
    };
    let notified = &call.notified;
    worker.started = (worker.supervisor.observed && notified.is_native()).then(Instant::now);

    let verdict = match decode(worker, &thread, notified) {
        Ok(row) => {
            let (thread, args) = (&thread, &notified.args);
            execute(worker, Syscall { thread, row, args }, responder)
        }
        Err(verdict) => verdict,
    };

    note_tasks(worker, &thread, notified, &verdict);
    let interrupted = call.end(worker, &thread, &verdict);
    let verdict = match verdict {
        Verdict::Answer(result) => Verdict::Answer(call.answer(worker, &thread, result)),
        other => other,
    };
    reply(
        worker,
        &thread,
        responder,
        notified,
        verdict,
        (begun, interrupted),
    );
}

/// Has the thread stop behind its call if the tracer has something to do there.
fn note_tasks(worker: &Worker, thread: &Thread, notified: &Notification, verdict: &Verdict) {
    let process = &thread.process;
    handlers::process_vm::note_call(process, notified.nr as u32);
    if matches!(verdict, Verdict::Answer(0..))
        && worker.supervisor.objects.wants_watch(process.outer)
        && !process.is_leaving()
    {
        thread.add_task(Task::WatchWrites);
        worker.supervisor.stop_behind_call(thread);
    }
    if process.has_high.load(Ordering::SeqCst) {
        // The thread must not see a high descriptor before: it could not close it.
        guard(worker, thread);
    }
}

/// Answers the notification. A call that is to be restarted keeps how it has `begun`, and the rest of its wait.
fn reply(
    worker: &Worker,
    thread: &Thread,
    responder: Responder,
    notified: &Notification,
    verdict: Verdict,
    (begun, interrupted): (Option<BegunCall>, Option<Unfinished>),
) {
    let (nr, args) = (notified.nr as u32, &notified.args);
    hold(worker, responder, notified);
    let sent = match verdict {
        Verdict::Answer(result) => {
            if RESTARTS.contains(&result) {
                let mut state = lock(&thread.state);
                state.restarting = true;
                state.begun = begun;
                state.interrupted = interrupted.or(state.interrupted);
            }
            recorder::call(thread.tid, nr, Call::Ends(result));
            trace::call(thread, nr, args, Outcome::Result(result), worker.started);
            responder.respond(Some(result))
        }
        Verdict::Native => {
            recorder::call(thread.tid, nr, Call::Proceeds);
            trace::call(thread, nr, args, Outcome::Native, worker.started);
            responder.respond(None)
        }
        Verdict::Gone => Ok(()),
    };
    if let Err(error) = sent {
        // ENOENT: killed meanwhile.
        tracing::trace!("answer to thread {}: {error}", thread.tid);
    }
}

/// Makes sure that the answer to a call with an effect is not lost. Call this right before the answer:
/// a thread that is held counts towards the node's load average.
fn hold(worker: &Worker, responder: Responder, notified: &Notification) {
    let only_looks = || row(notified.nr as u32).is_some_and(|row| row.only_looks(&notified.args));
    if worker.supervisor.loses_answers && !only_looks() {
        responder.hold();
    }
}

/// Lets a call pass that the tracer makes in the thread's name, or in a process that `is_captured`. A mapping of the first
/// kind gets the file that the tracer has lent.
fn pass_to_tracer(
    thread: &Thread,
    responder: Responder,
    notified: &Notification,
    is_captured: bool,
) {
    // Such calls may use any descriptor of the body.
    lock(&thread.state).installed = None;
    let lent = lock(&thread.state).lent.clone();
    let lent = lent.filter(|_| !is_captured && i64::from(notified.nr) == libc::SYS_mmap);
    if let Some(file) = lent
        && let Err(error) = responder.install(&file, notified.args[4] as i32)
    {
        // EBADF: the mapping fails, too.
        tracing::debug!("lend thread {} a file: {error}", thread.tid);
    }
    drop(responder.respond(None));
}

/// Has the thread stop behind its call, where the tracer sees to it that the process's calls about
/// high descriptors are executed at home. Returns whether that was necessary.
fn guard(worker: &Worker, thread: &Thread) -> bool {
    if thread.process.is_guarded.load(Ordering::SeqCst) {
        return false;
    }
    thread.add_task(Task::Guard);
    worker.supervisor.stop_behind_call(thread)
}

/// Returns the row of a call.
///
/// # Errors
/// The verdict on a call that is not executed now.
fn decode(
    worker: &Worker,
    thread: &Thread,
    notified: &Notification,
) -> Result<&'static Row, Verdict> {
    if thread.process.is_leaving() {
        return Err(Verdict::Answer(ERESTARTNOINTR));
    }
    if notified.is_x32() {
        // As on a kernel without x32, which is nearly every one.
        return Err(Verdict::Answer(ENOSYS));
    }
    if !notified.is_native() {
        return Err(worker.migrate_home(
            thread,
            HomeCall::described("32-bit", "a 32-bit system call (int 0x80)"),
        ));
    }
    // Newer than the table: as on a kernel that does not have it.
    let row = row(notified.nr as u32).ok_or(Verdict::Answer(ENOSYS))?;
    // Before the call, because another thread may fork before its result is here.
    if descriptors::asks_for_high(row.nr, &notified.args) && guard(worker, thread) {
        return Err(Verdict::Answer(ERESTARTNOINTR));
    }
    Ok(row)
}

/// Answers a call here, or has it executed.
fn execute(worker: &mut Worker, syscall: Syscall, responder: Responder) -> Verdict {
    let Syscall { thread, row, args } = syscall;
    if i64::from(row.nr) != libc::SYS_mmap {
        worker.supervisor.report_unmapped(thread);
    }
    let (mut may_inform, mut missed) = (true, None);
    let verdict = worker.through_pipe(syscall).unwrap_or_else(|| {
        let Miss { ask, done, call } = match worker.answer_here(thread, row, args) {
            Ok(result) => {
                may_inform = false;
                return Verdict::Answer(result);
            }
            Err(miss) => miss,
        };
        missed = call;
        worker.at_home(
            thread,
            (row, args),
            (ask, missed.as_ref()),
            |worker| match done {
                0 => route(worker, syscall, responder),
                _ => worker.more_pieces(thread, row, args, done),
            },
        )
    });
    if may_inform && matches!(verdict, Verdict::Answer(_)) && row.may_inform(args) {
        let caller = worker.supervisor.caller(thread);
        if worker
            .supervisor
            .delegations
            .with(|client| client.inform(&caller, missed.as_ref()))
        {
            crate::news::add();
        }
    }
    lock(&thread.state).making = None;
    verdict
}

/// Executes a call where the table says.
fn route(worker: &mut Worker, call: Syscall, responder: Responder) -> Verdict {
    let Syscall { thread, row, args } = call;
    let verdict = match row.route {
        Route::Here if LOCK_CALLS.contains(&row.nr) => handlers::mlock::lock(worker, call),
        Route::Here if i64::from(row.nr) == libc::SYS_madvise => {
            handlers::madvise::advise(worker, thread, row, args)
        }
        Route::Here if i64::from(row.nr) == libc::SYS_mremap => {
            worker.supervisor.objects.expect_duplicates();
            Verdict::Native
        }
        Route::Here => Verdict::Native,
        Route::Home => worker.forward(thread, row, args),
        Route::Both | Route::Special => handlers::handle(worker, call, responder),
        Route::GoHome => worker.migrate_home(thread, home_call(row)),
    };
    match verdict {
        Verdict::Native => handlers::paged_memory::check(worker, call),
        verdict => verdict,
    }
}

/// Describes the call of a `row` that works only at home.
fn home_call(row: &syscalls::Row) -> HomeCall {
    let call = HomeCall::named(row.name);
    match i64::from(row.nr) {
        libc::SYS_iopl | libc::SYS_ioperm | libc::SYS_modify_ldt => call.for_good(),
        _ => call,
    }
}
