//! How processes are related, as the kernel tells.

use std::os::fd::AsFd;

use sys::proc_text::fdinfo::FdInfo;
use sys::proc_text::status_field;
use sys::{pidfd, process, ptrace};

/// Returns the process of thread `tid`.
pub(crate) fn of_thread(tid: i32) -> i32 {
    // Most are the first thread of their process, which this tells in a tenth of the time.
    if ptrace::tgkill(tid, tid, 0).is_ok() {
        return tid;
    }
    let status = sys::proc_text::status(tid);
    status_field(&status, "Tgid:")
        .and_then(|pid| pid.parse().ok())
        .unwrap_or(tid)
}

/// Returns the parent of a process; 0: that has ended.
pub(crate) fn parent(pid: i32) -> i32 {
    // From Linux 6.13 on a pidfd tells, which spares the kernel the whole text of `status`.
    let told = pidfd::open(pid).and_then(|process| pidfd::parent(process.as_fd()));
    told.unwrap_or_else(|_| sys::proc_text::status_number(pid, "PPid:").unwrap_or(0))
}

/// Returns which of the processes `others` has the same memory as process `pid`: clone(2) with
/// CLONE_VM, or vfork(2).
pub(crate) fn twin(pid: i32, others: &[i32]) -> Option<i32> {
    let is_twin = |other: &&i32| match process::have_same_memory(pid, **other) {
        Ok(is_same) => is_same,
        // ESRCH: it has just ended.
        Err(error) => error.raw_os_error() != Some(libc::ESRCH),
    };
    others.iter().find(is_twin).copied()
}

/// Whether this home proxy traces process `pid`.
pub(crate) fn is_of_job(pid: i32) -> bool {
    let tracer = sys::proc_text::status_number(pid, "TracerPid:");
    tracer.is_some_and(|tid| std::fs::exists(format!("/proc/self/task/{tid}")).unwrap_or(false))
}

/// Whether descriptors wait in a socket of process `pid`, unix(7).
pub(crate) fn expects_descriptors(pid: i32) -> bool {
    let is_socket = |link: &std::path::Path| link.to_string_lossy().starts_with("socket:");
    let mut sockets = sys::proc_text::links(pid).filter(|(_, link)| is_socket(link));
    sockets.any(|(fd, _)| has_queued_descriptors(pid, fd))
}

/// The same for its socket `fd`.
pub(crate) fn has_queued_descriptors(pid: i32, fd: i32) -> bool {
    FdInfo::of(pid, fd).is_ok_and(|info| info.has_queued_descriptors())
}
