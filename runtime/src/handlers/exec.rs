//! execve(2), execveat(2): the deputy executes the program at home, whose kernel handles scripts,
//! permissions and the auxiliary vector. Home then sends the new image, or the program
//! stays there.

use std::sync::mpsc;

use protocol::Kind;
use protocol::messages::calls::{EXECUTED, STAYS};
use reasons::Reason;
use sys::thread::lock;
use zerocopy::IntoBytes;

use crate::call::{Syscall, Verdict, trace};
use crate::forwarding::worker::{Request, Worker};
use crate::guest::Thread;
use crate::guest_memory::{ByPages, Literal, OWN};
use crate::handlers::seccomp;
use crate::inbox::Order;
use crate::latency::Outcome;
use crate::migration::images;
use crate::own_calls::{PUSH_MASK, QUEUE_SIGNAL, TAKE_SIGNAL};
use crate::signalling;
use crate::signals::{self, Incoming};

pub(super) fn execute(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, process) = (call.thread, &call.thread.process);
    // The new program inherits the signal mask, which the deputy does not have yet. From then on blocked signals
    // stay pending at home, and all earlier ones are in the body: so none overtakes another.
    let mask = signals::blocked(thread.outer);
    let held = process.signals.held();
    if mask != held && !push_mask(worker, thread, Some(mask)) {
        return Verdict::Gone;
    }
    process.signals.begin_execve();
    let mut verdict = execute_at_home(worker, call, mask & !held);
    if process.migration.is_superseded() {
        // The deferred signals are for the new program.
        return verdict;
    }
    if mask != held && !matches!(verdict, Verdict::Gone) && !push_mask(worker, thread, None) {
        verdict = Verdict::Gone;
    }
    if process.signals.end_execve() {
        let (done, delivered) = mpsc::channel();
        let body = process.body;
        worker.supervisor.inbox.send(Order::Deliver { body, done });
        // Ignore the error: the runtime ends.
        let _ = delivered.recv();
    }
    verdict
}

/// The new program inherits those signals of the set `blocked` that are pending in the body.
fn execute_at_home(worker: &mut Worker, call: Syscall, blocked: u64) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let pending = signalling::take_pending(worker.supervisor.sender_uid.first(), thread, blocked);
    for incoming in &pending {
        // Ignore the error: a full queue loses signals natively, too.
        push_signal(worker, thread, incoming);
    }
    // Report before the call: if it succeeds, home may see the program's end before another report.
    thread
        .process
        .reports
        .send_statistics(&worker.supervisor.home);
    // A program that was written through a mapping cannot be executed while home has it open.
    worker.supervisor.shared_memory.tell_unused();
    if !seccomp::note(worker, thread) {
        return Verdict::Gone;
    }
    let memory = ByPages::new(thread.memory());
    let request = Request {
        kind: Kind::Exec,
        ..Request::new(row, args, &memory)
    };
    let verdict = worker.forward_once(thread, request);
    let process = &thread.process;
    if matches!(verdict, Verdict::Answer(EXECUTED | STAYS)) {
        let outcome = Outcome::Result(0);
        trace::call(thread, row.nr, args, outcome, worker.started);
    }
    match verdict {
        Verdict::Answer(EXECUTED) => {
            process.migration.supersede();
            let Some(link) = lock(&thread.link).take() else {
                return Verdict::Gone;
            };
            match images::receive(&worker.supervisor, link) {
                Ok(mut arrival) => {
                    arrival.is_apart |= process.memory.apart().is_some();
                    worker
                        .supervisor
                        .inbox
                        .send(Order::Arrive(Box::new(arrival)));
                }
                Err(error) => worker
                    .supervisor
                    .home
                    .tell_cannot(process.body, Reason::failed(error)),
            }
            Verdict::Gone
        }
        Verdict::Answer(STAYS) => {
            process.migration.supersede();
            worker
                .supervisor
                .inbox
                .send(Order::Discard { body: process.body });
            Verdict::Gone
        }
        Verdict::Gone => Verdict::Gone,
        failed => {
            for _ in &pending {
                pull_signal(worker, thread, blocked);
            }
            process.signals.keep_details(pending);
            failed
        }
    }
}

/// Tells home the signal mask of the next program, or that there is none.
fn push_mask(worker: &mut Worker, thread: &Thread, mask: Option<u64>) -> bool {
    let args = [
        libc::SIG_BLOCK as u64,
        0,
        0,
        8,
        mask.unwrap_or(0),
        mask.is_some().into(),
    ];
    matches!(
        worker.internal_call(thread, &PUSH_MASK, &args, &thread.memory()),
        Verdict::Answer(0)
    )
}

/// Makes a signal pending for the deputy's thread, which blocks it.
pub(super) fn push_signal(worker: &mut Worker, thread: &Thread, incoming: &Incoming) -> Verdict {
    let memory = Literal(&incoming.info);
    let (pid, tid) = (thread.process.pid as u64, thread.tid as u64);
    let args = [pid, tid, incoming.signal as u64, OWN, 0, 0];
    worker.internal_call(thread, &QUEUE_SIGNAL, &args, &memory)
}

/// Takes back one of the signals that were made pending for the deputy.
fn pull_signal(worker: &mut Worker, thread: &Thread, mask: u64) {
    // The set, and a timeout of zero.
    let words = [mask, 0, 0];
    let args = [OWN, 0, OWN + 8, 8, 0, 0];
    worker.internal_call(thread, &TAKE_SIGNAL, &args, &Literal(words.as_bytes()));
}
