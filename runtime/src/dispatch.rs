//! The path of a system call, from its notification to its answer. [`serve`] passes it through four stages:
//!
//! | stage | does | details |
//! |---|---|---|
//! | [`decode`] | finds the call's row in the table. If a move has interrupted the call, only its rest is made | [`Resumed`] |
//! | [`answer_here`] | answers without home, from the cache of files | [`answers`] |
//! | [`forward`] | runs the call's handler. Most calls have none, and are sent home as their row describes them | [`handlers`], [`Worker::forward`] |
//! | [`complete`] | gives the thread its result, and remembers the rest of a call that is interrupted | [`Resumed`] |
//!
//! A few calls stop their thread for the [tracer](crate::tracer) instead, and never get here: the clone family, memory
//! policies, and reads of CPU time.

use std::sync::Arc;
use std::time::Instant;

use reasons::HomeCall;
use sys::errno::ERESTARTNOINTR;
use sys::seccomp::{NOWHERE, Notification};
use syscalls::{descriptors, row};

use crate::answers::{self, Miss};
use crate::call::responder::Responder;
use crate::call::{Syscall, Verdict, trace};
use crate::forwarding::resumed::Resumed;
use crate::forwarding::worker::Worker;
use crate::guest::{Chore, Thread};
use crate::handlers;
use crate::host_tid::HostTid;
use crate::latency::Outcome;
use crate::supervisor::Supervisor;
use crate::workers::Serve;

/// Returns what makes a new worker of a listener.
pub(crate) fn workers(supervisor: &Arc<Supervisor>) -> Box<dyn Fn() -> Serve + Send + Sync> {
    let supervisor = Arc::clone(supervisor);
    Box::new(move || {
        let mut worker = Worker::new(Arc::clone(&supervisor));
        Box::new(move |listener, notified| {
            let responder = Responder::Notified(listener, notified.id);
            serve(&mut worker, responder, notified)
        })
    })
}

/// Serves one notification.
pub(crate) fn serve(worker: &mut Worker, responder: Responder, notified: &Notification) {
    let outer = HostTid::from_kernel(notified.tid);
    let Some(thread) = worker.supervisor.threads.get(outer) else {
        // The thread has ended, and the tracer has reaped it.
        return drop(responder.respond(Verdict::error(libc::ENOSYS).result()));
    };
    if notified.ip == NOWHERE || thread.process.migration.is_captured() {
        return pass_injected_call(&thread, responder, notified);
    }
    recorder::call(thread.tid, notified.nr as u32, recorder::Call::Begins);
    let supervisor = &worker.supervisor;
    supervisor.shared_memory.objects.end_mapping(thread.tid);
    worker.started = (supervisor.settings.times_calls && notified.is_native()).then(Instant::now);

    thread.call.set_served(true);
    let resumed = Resumed::begin(worker, &thread, notified);
    let verdict = match decode(worker, &thread, &resumed, responder) {
        Ok(call) => answer_here(worker, call).unwrap_or_else(|miss| forward(worker, call, miss)),
        Err(verdict) => verdict,
    };
    complete(worker, &thread, resumed, verdict, responder);
}

/// Returns the call that is to be made, or the verdict on a call that is not made now.
fn decode<'a>(
    worker: &Worker,
    thread: &'a Arc<Thread>,
    resumed: &'a Resumed,
    responder: Responder<'a>,
) -> Result<Syscall<'a>, Verdict> {
    let Some(notified) = resumed.rest() else {
        // The call ends with what it had transferred before its thread arrived.
        return Err(Verdict::Answer(0));
    };
    if thread.process.is_leaving() {
        return Err(Verdict::Answer(ERESTARTNOINTR));
    }
    if notified.is_x32() {
        // As on a kernel without x32, which is nearly every one.
        return Err(Verdict::error(libc::ENOSYS));
    }
    if !notified.is_native() {
        let what = HomeCall::described("32-bit", "a 32-bit system call (int 0x80)");
        return Err(worker.migrate_home(thread, what));
    }
    // Newer than the table: as on a kernel that does not have it.
    let row = row(notified.nr as u32).ok_or(Verdict::error(libc::ENOSYS))?;
    let args = &notified.args;
    // Before the call, because another thread may fork before its result is here.
    if descriptors::asks_for_high(row.nr, args) && guard_high_descriptors(worker, thread) {
        return Err(Verdict::Answer(ERESTARTNOINTR));
    }
    Ok(Syscall {
        thread,
        row,
        args,
        responder,
    })
}

/// Answers a call from what this host has, or says what is missing.
fn answer_here(worker: &mut Worker, call: Syscall) -> Result<Verdict, Miss> {
    if i64::from(call.row.nr) != libc::SYS_mmap {
        worker.supervisor.files.report_unmapped(call.thread);
    }
    let result = answers::answer(worker, call.thread, call.row, call.args)?;
    Ok(handlers::cpu_time::with_own_time(
        call,
        Verdict::Answer(result),
    ))
}

/// Has a call made that this host could not answer. Home's reply brings the delegations that were missed.
fn forward(worker: &mut Worker, call: Syscall, miss: Miss) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let done = miss.done;
    answers::around_forwarded(worker, thread, (row, args), miss, |worker| match done {
        0 => handlers::handle(worker, call),
        _ => worker.forward_rest(thread, row, args, done),
    })
}

/// Gives the thread the result of its whole call.
fn complete(
    worker: &mut Worker,
    thread: &Thread,
    resumed: Resumed,
    verdict: Verdict,
    responder: Responder,
) {
    let notified = resumed.notified();
    let (nr, args) = (notified.nr as u32, &notified.args);
    thread.call.set_served(false);
    thread.process.memory.note_call(nr);
    leave_tasks(worker, thread, &verdict);
    let verdict = resumed.end(worker, thread, verdict);

    let only_looks = || row(nr).is_some_and(|row| row.only_looks(args));
    if worker.supervisor.settings.loses_answers && !only_looks() {
        // Right before the answer: a thread that is held counts towards the node's load average.
        responder.hold();
    }
    let (recorded, outcome) = match verdict {
        Verdict::Answer(result) => (recorder::Call::Ends(result), Outcome::Result(result)),
        Verdict::Native => (recorder::Call::Proceeds, Outcome::Native),
        Verdict::Gone => return,
    };
    recorder::call(thread.tid, nr, recorded);
    trace::call(thread, nr, args, outcome, worker.started);
    if let Err(error) = responder.respond(verdict.result()) {
        // ENOENT: killed meanwhile.
        tracing::trace!("answer to thread {}: {error}", thread.tid);
    }
}

/// Has the thread stop behind its call if the tracer has something to do there.
fn leave_tasks(worker: &Worker, thread: &Thread, verdict: &Verdict) {
    let (supervisor, process) = (&worker.supervisor, &thread.process);
    if matches!(verdict, Verdict::Answer(0..))
        && supervisor.shared_memory.objects.wants_watch(process.outer)
        && !process.is_leaving()
    {
        supervisor.inbox.run_behind_call(thread, Chore::WatchWrites);
    }
    if process.files.has_high_descriptors() {
        // The thread must not see a high descriptor before: it could not close it.
        guard_high_descriptors(worker, thread);
    }
}

/// Has the tracer install the filter that sends calls about high descriptors home. Returns whether that was necessary.
fn guard_high_descriptors(worker: &Worker, thread: &Thread) -> bool {
    let inbox = &worker.supervisor.inbox;
    !thread.process.files.is_guarded() && inbox.run_behind_call(thread, Chore::Guard)
}

/// Lets a call pass that the tracer makes in the thread's name. A mapping gets the file that the tracer has lent for it.
fn pass_injected_call(thread: &Thread, responder: Responder, notified: &Notification) {
    // Such calls may use any descriptor of the body.
    thread.mapping.take_installed();
    if i64::from(notified.nr) == libc::SYS_mmap
        && !thread.process.migration.is_captured()
        && let Some(file) = thread.mapping.lent()
        && let Err(error) = responder.install(&file, notified.args[4] as i32)
    {
        // EBADF: the mapping fails, too.
        tracing::debug!("lend thread {} a file: {error}", thread.tid);
    }
    drop(responder.respond(None));
}
