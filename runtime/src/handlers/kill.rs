//! kill(2), tkill(2), tgkill(2): executed here for a thread of the caller's own process, else at
//! home, where the kernel resolves the target and checks permissions.

use std::time::{Duration, Instant};

use image::process_state::fatal_signals;
use libc::{SI_TKILL, SI_USER};
use sys::limits::RLIMIT_SIGPENDING;
use sys::proc_text::stat::{self, Field};
use sys::ptrace::SignalFields;
use sys::ptrace::SignalInfo;
use syscalls::memory::GuestMemory;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{OWN, Scratch};
use crate::own_calls::{GET_LIMIT, USER};
use crate::signalling;
use crate::signals::{self, Sent};

/// Time after which a process that has not died of its own signal is taken to have set a handler.
const DEATH_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether the home kernel must handle a signal: it ends or stops the process, or its number is
/// invalid.
fn is_decided_at_home(signal: i32) -> bool {
    const ENDING_AND_STOPPING: [i32; 6] = [
        libc::SIGKILL,
        libc::SIGSTOP,
        libc::SIGTSTP,
        libc::SIGTTIN,
        libc::SIGTTOU,
        libc::SIGCONT,
    ];
    !(1..=64).contains(&signal) || ENDING_AND_STOPPING.contains(&signal)
}

pub(super) fn kill(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let own = thread.process.pid;
    let (pid, tid, signal) = match i64::from(row.nr) {
        libc::SYS_kill => (args[0] as i32, 0, args[1] as i32),
        libc::SYS_tkill => (own, args[0] as i32, args[1] as i32),
        _ => (args[0] as i32, args[1] as i32, args[2] as i32),
    };
    if pid != own || is_decided_at_home(signal) || thread.process.signals.holds(signal) {
        return worker.forward(thread, row, args);
    }
    let threads = worker.supervisor.threads.of(own);
    let code = if tid == 0 { SI_USER } else { SI_TKILL };
    if tid != 0 && !threads.iter().any(|t| t.tid == tid) {
        return worker.forward(thread, row, args);
    }
    if let Err(verdict) = check_queue(worker, thread, signal, code) {
        return verdict;
    }
    let known_uid = worker.supervisor.sender_uid.current();
    let is_for_self = tid == thread.tid || tid == 0 && threads.len() == 1;
    // A signal that stays pending may have to go home, with its details.
    if known_uid.is_some()
        && is_for_self
        && signals::blocked(thread.outer) & signals::bit(signal) == 0
    {
        // The thread signals itself: all arguments are in registers, and the signal is delivered
        // before the call returns.
        return Verdict::Native;
    }
    let uid = match known_uid {
        Some(uid) => uid,
        None => match worker.internal_call(thread, &USER, &[0; 6], &thread.memory()) {
            Verdict::Answer(uid) => uid as u32,
            other => return other,
        },
    };
    let info = signals::info_of_kill(signal, code, own, uid);
    send(worker, thread, tid, info)
}

/// rt_sigqueueinfo(2), rt_tgsigqueueinfo(2) to the caller's own process or one of its threads. If
/// home executed the latter, the signal would seem to be for the whole process, and the caller
/// would continue for a moment.
pub(super) fn queue(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    /// Codes for which every kernel ignores the other details, SI_DETHREAD to SI_USER.
    const KNOWN: std::ops::RangeInclusive<i32> = -7..=0;
    let own = thread.process.pid;
    let [pid, second, third, ..] = args.map(|arg| arg as i32);
    let (tid, signal, details) = match i64::from(row.nr) {
        libc::SYS_rt_sigqueueinfo => (0, second, args[2]),
        _ => (second, third, args[3]),
    };
    let has_thread = || {
        worker
            .supervisor
            .threads
            .of(own)
            .iter()
            .any(|t| t.tid == tid)
    };
    let is_own = pid == own
        && !is_decided_at_home(signal)
        && !thread.process.signals.holds(signal)
        && (i64::from(row.nr) == libc::SYS_rt_sigqueueinfo || has_thread());
    let mut info = [0; 128];
    if !is_own || thread.memory().read(details, &mut info).is_err() {
        return worker.forward(thread, row, args);
    }
    let code = info.code();
    // With the code of kill or tgkill a thread may signal only itself, by its own id.
    let needs_self = [SI_USER, SI_TKILL].contains(&code);
    let target = if tid == 0 { pid } else { tid };
    if !KNOWN.contains(&code) || needs_self && target != thread.tid {
        return worker.forward(thread, row, args);
    }
    if let Err(verdict) = check_queue(worker, thread, signal, code) {
        return verdict;
    }
    info[..4].copy_from_slice(&signal.to_ne_bytes());
    send(worker, thread, tid, info)
}

/// Whether another thread of the caller's process has yet to take a fatal signal, or waits for the tracer with it.
fn is_due_elsewhere(worker: &Worker, caller: &Thread) -> bool {
    let is_due =
        |tid| fatal_signals::has_fatal_signal(tid) || stat::field(tid, Field::State) == Some('t');
    let threads = worker.supervisor.threads.of(caller.process.pid);
    let mut others = threads.iter().filter(|other| other.tid != caller.tid);
    !caller.process.is_leaving() && others.any(|other| is_due(other.outer.raw()))
}

/// Checks that RLIMIT_SIGPENDING leaves room for a signal to the caller's own process. The body does not have that limit: it
/// would lose signals that home has accepted.
fn check_queue(
    worker: &mut Worker,
    thread: &Thread,
    signal: i32,
    code: i32,
) -> Result<(), Verdict> {
    if !signals::is_limited(signal, code) {
        return Ok(());
    }
    let read_limit = || {
        let memory = Scratch::new([0u64; 2]);
        let args = [0, RLIMIT_SIGPENDING.into(), 0, OWN, 0, 0];
        match worker.internal_call(thread, &GET_LIMIT, &args, &memory) {
            Verdict::Answer(0) => Ok(memory.into_inner()[0]),
            other => Err(other),
        }
    };
    match thread.process.signals.has_room(read_limit)? {
        true => Ok(()),
        false => Err(Verdict::error(libc::EAGAIN)),
    }
}

/// Sends a signal to the caller's own process or a thread of it.
fn send(worker: &Worker, thread: &Thread, tid: i32, info: SignalInfo) -> Verdict {
    let process = &thread.process;
    if signalling::inject(&worker.supervisor, process, tid, &Sent::Signal(info)) {
        // Natively no thread continues after a fatal signal. The wait is limited because another
        // thread may have set a handler.
        let deadline = Instant::now() + DEATH_TIMEOUT;
        while signals::sets(thread.outer).is_some()
            && (Instant::now() < deadline || is_due_elsewhere(worker, thread))
        {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    Verdict::Answer(0)
}
