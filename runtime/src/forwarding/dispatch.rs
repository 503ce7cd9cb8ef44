//! The path of a notified call: where it is executed, and what its thread is answered.
//!
//! Notification → [`serve`] → [`decide`] by the table → [`forward`](super::forward) →
//! [`remote_call`](super::remote_call) (copy the arguments, send, wait, copy the results) → answer.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use sys::errno::{ERESTARTNOINTR, RESTARTS};
use sys::seccomp::{Listener, NOWHERE, Notification};
use sys::thread::lock;
use syscalls::descriptors;
use syscalls::filter::LOCK_CALLS;
use syscalls::read_only;
use syscalls::row;
use syscalls::row::{Route, Row};

use crate::files::{turn, unmapped};
use crate::forwarding::interrupted::Resumed;
use crate::forwarding::latency::Outcome;
use crate::forwarding::remote_call::{Verdict, Worker};
use crate::forwarding::trace;
use crate::forwarding::workers::Serve;
use crate::guest::Thread;
use crate::handlers;
use crate::inside::offers;
use crate::supervisor::Supervisor;

const ENOSYS: i64 = -(libc::ENOSYS as i64);

/// Returns what makes a new worker of a listener.
pub(crate) fn workers(supervisor: &Arc<Supervisor>) -> Box<dyn Fn() -> Serve + Send + Sync> {
    let supervisor = Arc::clone(supervisor);
    Box::new(move || {
        let mut worker = Worker::new(Arc::clone(&supervisor));
        Box::new(move |listener, notified| serve(&mut worker, listener, notified))
    })
}

/// Serves one notification.
fn serve(worker: &mut Worker, listener: &Listener, notified: &Notification) {
    let Some(thread) = worker.supervisor.threads.get(notified.tid) else {
        // The thread has ended, and the tracer has reaped it.
        return drop(listener.answer(notified.id, ENOSYS));
    };
    let is_captured = thread.process.captured.load(Ordering::SeqCst);
    if is_captured || notified.ip == NOWHERE {
        // The tracer's calls may use any descriptor of the body.
        lock(&thread.state).installed = None;
    }
    if is_captured {
        // An internal call, made by a thread that is stopped.
        return drop(listener.proceed(notified.id));
    }
    if notified.ip == NOWHERE {
        return pass_to_tracer(&thread, listener, notified);
    }
    let under_way = turn::begin_call(&thread, notified.nr.into());
    offers::take_back(&thread);
    worker.supervisor.objects.has_mapped(thread.tid);
    let begun = lock(&thread.state).begun.take();
    let (nr, args) = (notified.nr as u32, &notified.args);
    if notified.is_native()
        && let Some(result) = worker.supervisor.answer_absent(&thread, nr, args)
    {
        return drop(listener.answer(notified.id, result));
    }
    let call = match Resumed::begin(worker, &thread, notified) {
        Ok(call) => call,
        Err(done) => {
            hold(worker, listener, notified);
            return drop(listener.answer(notified.id, done as i64));
        }
    };
    let notified = &call.notified;
    let is_timed = worker.supervisor.observed && notified.is_native();
    worker.started = is_timed.then(Instant::now);
    let verdict = decide(worker, &thread, listener, notified);
    handlers::process_vm::note_call(&thread.process, nr);
    if let Verdict::Answer(0..) = verdict
        && worker.supervisor.objects.wants_watch(thread.process.outer)
        && !thread.process.is_leaving()
    {
        lock(&thread.state).is_to_watch = true;
        worker.supervisor.stop_behind_call(&thread);
    }
    let interrupted = call.end(worker, &thread, &verdict);
    let verdict = match verdict {
        Verdict::Answer(result) => Verdict::Answer(call.answer(worker, &thread, result)),
        other => other,
    };
    if thread.process.has_high.load(Ordering::SeqCst) {
        // The thread must not see a high descriptor before: it could not close it.
        guard(worker, &thread);
    }
    let (nr, args) = (notified.nr as u32, &notified.args);
    if !matches!(verdict, Verdict::Gone) {
        offers::make(&worker.supervisor, &thread);
    }
    drop(under_way);
    hold(worker, listener, notified);
    let sent = match verdict {
        Verdict::Answer(result) => {
            if RESTARTS.contains(&result) {
                let mut state = lock(&thread.state);
                state.restarting = true;
                state.begun = begun;
                if interrupted.is_some() {
                    state.interrupted = interrupted;
                }
            }
            trace::call(&thread, nr, args, Outcome::Result(result), worker.started);
            listener.answer(notified.id, result)
        }
        Verdict::Native => {
            trace::call(&thread, nr, args, Outcome::Native, worker.started);
            listener.proceed(notified.id)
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
fn hold(worker: &Worker, listener: &Listener, notified: &Notification) {
    if worker.supervisor.loses_answers && !read_only::only_looks(notified.nr as u32, &notified.args)
    {
        listener.hold(notified.id);
    }
}

/// Lets a call pass that the tracer makes in the thread's name. A mapping gets the file that it has lent.
fn pass_to_tracer(thread: &Thread, listener: &Listener, notified: &Notification) {
    let lent = lock(&thread.state).lent.clone();
    let lent = lent.filter(|_| i64::from(notified.nr) == libc::SYS_mmap);
    if let Some(file) = lent
        && let Err(error) = listener.install(notified.id, file.as_fd(), notified.args[4] as i32)
    {
        // EBADF: the mapping fails, too.
        tracing::debug!("lend thread {} a file: {error}", thread.tid);
    }
    drop(listener.proceed(notified.id));
}

/// Has the thread stop behind its call, where the tracer sees to it that the process's calls about
/// high descriptors are executed at home. Returns whether that was necessary.
fn guard(worker: &Worker, thread: &Thread) -> bool {
    if thread.process.is_guarded.load(Ordering::SeqCst) {
        return false;
    }
    lock(&thread.state).guards = true;
    worker.supervisor.stop_behind_call(thread)
}

/// Answers a call by what is known here, or has it executed.
fn decide(
    worker: &mut Worker,
    thread: &Arc<Thread>,
    listener: &Listener,
    notified: &Notification,
) -> Verdict {
    if thread.process.is_leaving() {
        return Verdict::Answer(ERESTARTNOINTR);
    }
    if !notified.is_native() {
        if notified.is_x32() {
            // As on a kernel without x32, which is nearly every one.
            return Verdict::Answer(ENOSYS);
        }
        return worker.migrate_home(thread, "a 32-bit system call (int 0x80)");
    }
    let Some(row) = row(notified.nr as u32) else {
        // Newer than the table: as on a kernel that does not have it.
        return Verdict::Answer(ENOSYS);
    };
    // Before the call, because another thread may fork before its result is here.
    if descriptors::asks_for_high(row.nr, &notified.args) && guard(worker, thread) {
        return Verdict::Answer(ERESTARTNOINTR);
    }
    if i64::from(row.nr) != libc::SYS_mmap {
        unmapped::report(&worker.supervisor, thread);
    }
    let args = &notified.args;
    let verdict = worker
        .through_pipe(thread, row, args)
        .or_else(|| {
            worker
                .write_behind(thread, row.nr, args)
                .map(Verdict::Answer)
        })
        .or_else(|| worker.answer_cached(thread, row, args).map(Verdict::Answer))
        .unwrap_or_else(|| route(worker, thread, listener, row, notified));
    lock(&thread.state).making = None;
    worker.follow(thread, row, args, &verdict);
    let burst = &mut lock(&thread.state).burst;
    // The writes after one that has failed may fail, too.
    burst.take_if(|burst| matches!(verdict, Verdict::Answer(..0)) && !burst.is_ahead());
    if let Some(burst) = burst {
        burst.last = Instant::now();
    }
    verdict
}

/// Executes a call where the table says.
fn route(
    worker: &mut Worker,
    thread: &Arc<Thread>,
    listener: &Listener,
    row: &'static Row,
    notified: &Notification,
) -> Verdict {
    let verdict = match row.route {
        Route::Here if LOCK_CALLS.contains(&row.nr) => {
            handlers::mlock::lock(worker, thread, row, &notified.args)
        }
        Route::Here if i64::from(row.nr) == libc::SYS_madvise => {
            handlers::madvise::advise(worker, thread, row, &notified.args)
        }
        Route::Here if i64::from(row.nr) == libc::SYS_mremap => {
            worker.supervisor.objects.expect_duplicates();
            Verdict::Native
        }
        Route::Here => Verdict::Native,
        Route::Home => worker.forward(thread, row, &notified.args),
        Route::Both | Route::Special => handlers::handle(worker, thread, listener, row, notified),
        Route::GoHome => worker.migrate_home(thread, row.name),
    };
    match verdict {
        Verdict::Native => handlers::paged_memory::check(worker, thread, row, &notified.args),
        verdict => verdict,
    }
}
