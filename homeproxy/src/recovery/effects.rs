//! What a forwarded call means for a process that may have to continue from its snapshot. Pure.

use libc::{AT_FDCWD, O_ACCMODE, O_APPEND, O_CREAT, O_EXCL, O_RDONLY, O_TRUNC};
use sys::errno::RESTARTS;
use syscalls::row::Arg;
use syscalls::wire::WireCall;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// None, or one that restoring the image undoes.
    None,
    /// It changes only the open file behind this descriptor.
    Uses(i32),
    /// It changes only that, and the content of the file.
    Writes(i32),
    /// It sets or clears `FD_CLOEXEC`.
    SetsCloexec(i32, bool),
    /// It returns another descriptor for this one.
    Duplicates(i32),
    /// It opens a file for reading.
    OpensInput,
    /// It creates or empties the file that this argument names.
    OpensOutput {
        path: usize,
    },
    /// It sets this limit of its own process.
    SetsLimit(u32),
    Other,
}

/// Calls that ask or wait for something, or that may be made twice, beside those of [`syscalls::Row::only_looks`]. An execve
/// that succeeds begins another journal. Home makes mbind and move_pages only to check their arguments: its result is not the guest's.
const REPEATABLE: &str = "getpid getppid gettid getpgrp getpgid getsid getgroups getresuid getresgid getpriority getrusage \
    times uname sched_getaffinity sched_getparam sched_getscheduler statfs fstatfs clock_gettime getitimer timer_gettime \
    timerfd_gettime capget getsockname getpeername getxattr lgetxattr fgetxattr listxattr llistxattr flistxattr pread64 \
    poll ppoll select pselect6 clock_nanosleep fadvise64 fsync fdatasync execve rt_sigaction rt_sigprocmask rt_sigpending \
    getuid geteuid getgid getegid getcwd sched_getattr sched_get_priority_max sched_get_priority_min sched_rr_get_interval \
    ioprio_get timer_getoverrun kcmp preadv readahead sync sync_file_range syncfs mbind get_mempolicy move_pages";
/// Commands of prctl(2) that only ask.
const ASKING_PRCTLS: [i32; 11] = {
    use libc::*;
    [
        PR_GET_PDEATHSIG,
        PR_GET_DUMPABLE,
        PR_GET_KEEPCAPS,
        PR_GET_NAME,
        PR_GET_SECCOMP,
        PR_CAPBSET_READ,
        PR_GET_SECUREBITS,
        PR_GET_TIMERSLACK,
        PR_GET_CHILD_SUBREAPER,
        PR_GET_NO_NEW_PRIVS,
        PR_GET_THP_DISABLE,
    ]
};
/// Calls whose first argument is the descriptor that they use, and those that write its file.
const USING: &str = "read readv getdents64 lseek close";
const WRITING: &str = "write writev pwrite64 ftruncate";

/// Repeatable calls before which held output has to be written: they may wait for an answer to it, or end the journal.
const FOLLOWING: &str = "poll ppoll select pselect6 execve";

/// Errors after which a call has changed nothing.
const REFUSALS: [i32; 12] = {
    use libc::*;
    [
        EINTR, EAGAIN, ENOENT, EEXIST, ENOTTY, EBADF, EINVAL, ECHILD, ESPIPE, EPERM, EACCES, ENOSYS,
    ]
};
/// Calls that return 0 if they have found nothing to take.
const TAKING: &str = "wait4 epoll_wait epoll_pwait epoll_pwait2";

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

/// Whether call `nr` is among the [`FOLLOWING`].
pub(super) fn follows_output(nr: u32) -> bool {
    syscalls::row(nr).is_some_and(|row| is_among(FOLLOWING, row.name))
}

/// Whether a call may reveal which threads a process has: it names `/proc/PID/task`, or something in it.
pub(super) fn may_list_threads(call: &WireCall<'_>) -> bool {
    let args = syscalls::row(call.nr).map_or(&[][..], |row| row.args);
    let paths = (0..args.len()).filter(|index| args[*index] == Arg::Path);
    let mut names = paths.filter_map(|index| call.path(index)).flatten();
    names.any(|name| name == "task")
}

/// Whether call `nr` has had no effect, by its `result`.
pub(super) fn had_none(nr: u32, result: i64) -> bool {
    let name = syscalls::row(nr).map_or("", |row| row.name);
    RESTARTS.contains(&result)
        || name != "close" && REFUSALS.iter().any(|errno| result == -i64::from(*errno))
        || result == 0 && is_among(TAKING, name)
}

pub(super) fn of(call: &WireCall<'_>) -> Effect {
    of_call(call.nr, &call.args)
}

fn of_call(nr: u32, args: &[u64; 6]) -> Effect {
    let Some(row) = syscalls::row(nr) else {
        return Effect::Other;
    };
    let [first, second, third] = [0, 1, 2].map(|index| args[index] as i32);
    match row.name {
        name if row.only_looks(args) || is_among(REPEATABLE, name) => Effect::None,
        "lseek" if (args[1], third) == (0, libc::SEEK_CUR) => Effect::None,
        "getsockopt"
            if second == libc::SOL_SOCKET
                && third != libc::SO_ERROR
                && !row.effect_of(args).changes_descriptors() =>
        {
            Effect::None
        }
        "prctl" if ASKING_PRCTLS.contains(&first) => Effect::None,
        name if is_among(USING, name) => Effect::Uses(first),
        name if is_among(WRITING, name) => Effect::Writes(first),
        "fcntl" if second == libc::F_SETFD => Effect::SetsCloexec(first, third != 0),
        "fcntl" if [libc::F_DUPFD, libc::F_DUPFD_CLOEXEC].contains(&second) => {
            Effect::Duplicates(first)
        }
        "dup" => Effect::Duplicates(first),
        "open" => open(AT_FDCWD, 0, second),
        "openat" => open(first, 1, third),
        "setrlimit" => Effect::SetsLimit(first as u32),
        "prlimit64" if first == 0 => Effect::SetsLimit(second as u32),
        _ => Effect::Other,
    }
}

fn open(base: i32, path: usize, flags: i32) -> Effect {
    match (flags & O_ACCMODE, flags & (O_CREAT | O_TRUNC)) {
        (O_RDONLY, 0) => Effect::OpensInput,
        // Otherwise the file may be a log that others write, too.
        _ if base == AT_FDCWD && flags & (O_TRUNC | O_EXCL) != 0 && flags & O_APPEND == 0 => {
            Effect::OpensOutput { path }
        }
        _ => Effect::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_a_call() {
        let names = Vec::from_iter((0..600).filter_map(syscalls::row).map(|row| row.name));
        for name in [REPEATABLE, USING, WRITING, FOLLOWING, TAKING]
            .iter()
            .flat_map(|names| names.split(' '))
        {
            assert!(names.contains(&name), "{name}");
        }
    }

    #[test]
    fn a_call_whose_result_the_host_replaces_is_repeated() {
        for nr in [libc::SYS_move_pages, libc::SYS_getrusage, libc::SYS_kcmp] {
            assert_eq!(of_call(nr as u32, &[0; 6]), Effect::None);
        }
    }

    #[test]
    fn only_an_output_that_begins_empty_can_be_undone() {
        let open = |flags: i32| of_call(libc::SYS_open as u32, &[0, flags as u64, 0, 0, 0, 0]);
        assert_eq!(open(libc::O_CLOEXEC), Effect::OpensInput);
        assert_eq!(
            open(libc::O_WRONLY | O_TRUNC),
            Effect::OpensOutput { path: 0 }
        );
        for flags in [libc::O_RDWR, O_CREAT, libc::O_WRONLY | O_TRUNC | O_APPEND] {
            assert_eq!(open(flags), Effect::Other);
        }
    }
}
