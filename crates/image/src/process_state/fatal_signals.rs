//! Signals that end a process, signal(7).

use sys::proc_text::set_field;
use sys::proc_text::stat::{self, Field};

/// Signals whose default action leaves a core file.
const DUMPING: [i32; 10] = [
    libc::SIGQUIT,
    libc::SIGILL,
    libc::SIGTRAP,
    libc::SIGABRT,
    libc::SIGBUS,
    libc::SIGFPE,
    libc::SIGSEGV,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGSYS,
];

/// Whether `signal`, which thread `tid` is about to receive, ends its process with a core file, if such
/// files are written at all.
pub fn dumps_core(tid: i32, signal: i32) -> bool {
    DUMPING.contains(&signal) && is_unhandled(tid, signal)
}

/// Whether thread `tid` has been killed or is gone, so that any request about it may fail in any way.
pub fn is_dying(tid: i32) -> bool {
    /// `PF_EXITING` and `PF_SIGNALED`, proc_pid_stat(5).
    const ENDING: u64 = 0x4 | 0x400;
    // The signal before the flags: the kernel takes it, and then sets one.
    pending(tid) & 1 << (libc::SIGKILL - 1) != 0
        || stat::field::<u64>(tid, Field::Flags).is_none_or(|flags| flags & ENDING != 0)
}

/// Whether the default action of `signal` ends a process.
pub fn ends_by_default(signal: i32) -> bool {
    use libc::{SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH};
    let spare = [
        SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH,
    ];
    !spare.contains(&signal)
}

/// Whether stopped thread `tid` ends by a signal as soon as it resumes.
pub fn has_fatal_signal(tid: i32) -> bool {
    let pending = pending(tid);
    let mut due = (1..=64).filter(|signal| pending & 1 << (signal - 1) != 0);
    due.any(|signal| ends_by_default(signal) && is_unhandled(tid, signal))
}

/// Returns the signals that are pending for thread `tid`, and that it does not block.
fn pending(tid: i32) -> u64 {
    let status = sys::proc_text::status(tid);
    let set = |name| set_field(&status, name).unwrap_or(0);
    (set("SigPnd:") | set("ShdPnd:")) & !set("SigBlk:")
}

/// Whether a signal gets its default action. The kernel may have reset the disposition itself, for a
/// fault that could not be handled.
pub fn is_unhandled(tid: i32, signal: i32) -> bool {
    let status = sys::proc_text::status(tid);
    let has = |set| {
        let set = set_field(&status, set);
        set.is_none_or(|set| set & 1 << (signal - 1) != 0)
    };
    !has("SigCgt:") && !has("SigIgn:")
}
