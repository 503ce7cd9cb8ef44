//! What a forwarded call means for a program that may have to start again. Pure.

use libc::{AT_FDCWD, O_ACCMODE, O_APPEND, O_CREAT, O_EXCL, O_RDONLY, O_TRUNC};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// None, or one that restoring the image undoes.
    None,
    /// It changes only the open file behind this descriptor.
    Uses(i32),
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
    /// It sets the action of this signal.
    SetsAction(i32),
    Other,
}

/// Calls that ask for something, beside those of [`syscalls::Row::only_looks`]. An execve that succeeds begins another journal.
const QUESTIONS: &[&str] = &[
    "getpid",
    "getppid",
    "gettid",
    "getpgrp",
    "getpgid",
    "getsid",
    "getgroups",
    "getresuid",
    "getresgid",
    "getpriority",
    "getrusage",
    "times",
    "uname",
    "sched_getaffinity",
    "statfs",
    "fstatfs",
    "clock_gettime",
    "fadvise64",
    "execve",
    "rt_sigprocmask",
];
/// Calls whose first argument is the descriptor that they use.
const TRANSFERS: &[&str] = &[
    "read",
    "readv",
    "pread64",
    "getdents64",
    "lseek",
    "write",
    "writev",
    "pwrite64",
    "ftruncate",
    "fsync",
    "fdatasync",
    "close",
];

pub(super) fn of(nr: u32, args: &[u64; 6]) -> Effect {
    let Some(row) = syscalls::row(nr) else {
        return Effect::Other;
    };
    let [first, second, third] = [0, 1, 2].map(|index| args[index] as i32);
    match row.name {
        name if row.only_looks(args) || QUESTIONS.contains(&name) => Effect::None,
        "lseek" if (args[1], third) == (0, libc::SEEK_CUR) => Effect::None,
        name if TRANSFERS.contains(&name) => Effect::Uses(first),
        // No inherited descriptor has FD_CLOEXEC.
        "fcntl" if (second, third) == (libc::F_SETFD, 0) => Effect::None,
        "fcntl" if second == libc::F_SETFD => Effect::Uses(first),
        "fcntl" if [libc::F_DUPFD, libc::F_DUPFD_CLOEXEC].contains(&second) => {
            Effect::Duplicates(first)
        }
        "dup" => Effect::Duplicates(first),
        "open" => open(AT_FDCWD, 0, second),
        "openat" => open(first, 1, third),
        "rt_sigaction" => Effect::SetsAction(first),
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
        assert!(
            QUESTIONS
                .iter()
                .chain(TRANSFERS)
                .all(|name| names.contains(name))
        );
    }

    #[test]
    fn only_an_output_that_begins_empty_can_be_undone() {
        let open = |flags: i32| of(libc::SYS_open as u32, &[0, flags as u64, 0, 0, 0, 0]);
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
