//! Signals that end a process with a core file, signal(7).

use sys::proc_text::set_field;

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

/// Whether a signal gets its default action. The kernel may have reset the disposition itself, for a
/// fault that could not be handled.
fn is_unhandled(tid: i32, signal: i32) -> bool {
    let status = sys::proc_text::status(tid);
    let has = |set| {
        let set = set_field(&status, set);
        set.is_none_or(|set| set & 1 << (signal - 1) != 0)
    };
    !has("SigCgt:") && !has("SigIgn:")
}
