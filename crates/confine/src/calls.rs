//! The calls that the filter of a confined job notifies, and what is done about each.

use libc::*;
use sys::seccomp::watch::When::{self, Always, Is, IsNot};

use self::Action::{Change, Execute, Inquire, Names, Open, Process, Refuse};
use self::Attribute::{Mode, Owner, RemoveXattr, SetXattr, Times};
use self::Inquiry::{Access, Stat, Statx};
use self::Name::{Make, Remove, Replace};
use crate::caller::Caller;

/// Indices of the arguments that name a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct At {
    /// A descriptor; `None`: the working directory.
    pub(crate) start: Option<usize>,
    /// `None`: the file is that descriptor.
    pub(crate) path: Option<usize>,
    /// `AT_SYMLINK_NOFOLLOW` and `AT_EMPTY_PATH`.
    pub(crate) flags: Option<usize>,
    pub(crate) follows: bool,
}

pub(crate) const fn path(index: usize) -> At {
    At {
        start: None,
        path: Some(index),
        flags: None,
        follows: true,
    }
}

const fn at(index: usize) -> At {
    At {
        start: Some(index),
        ..path(index + 1)
    }
}

const fn flagged(flags: usize) -> At {
    At {
        flags: Some(flags),
        ..at(0)
    }
}

const LINK: At = At {
    follows: false,
    ..path(0)
};
const FD: At = At {
    path: None,
    ..at(0)
};

#[derive(Debug, Clone, Copy)]
pub(crate) enum OpenFlags {
    /// In this argument, and the mode in the next.
    In(usize),
    /// In the `struct open_how` that this argument points to.
    How(usize),
    /// The mode is the second argument.
    Fixed(i32),
}

/// What a call does to an entry of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Name {
    Make,
    Remove,
    /// Its file gets another name, which needs the same right.
    Link,
    Replace,
}

/// An attribute of a file. Its value follows the arguments that name the file.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Attribute {
    Mode,
    Owner,
    /// With so many nanoseconds to the unit of the fraction; 0: whole seconds.
    Times(i64),
    SetXattr,
    RemoveXattr,
}

/// A question about a file, with the index of its further argument.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Inquiry {
    Access(usize),
    Stat(usize),
    Statx,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Action {
    // Landlock decides these. The supervisor only names what it will deny.
    Open(At, OpenFlags),
    Truncate,
    Execute(At),
    Names(&'static [(At, Name)]),
    /// Allowed everywhere. The supervisor answers for the job's own `/dev/shm`.
    Inquire(At, Inquiry),
    /// Landlock does not cover it: the supervisor makes the change, if the job may write that file.
    Change(At, Attribute),
    /// Allowed for processes of the job. The index is that of the pid.
    Process(usize),
    Socket,
    SocketPair,
    /// System V IPC and message queues, whose names all processes share. They come with `/dev/shm`.
    Ipc,
    /// Refused if it asks for a listener.
    Filter,
    /// A process enters a Landlock domain of its own.
    Restrict,
    /// With this error. The words are for the user.
    Refuse(i32, &'static str),
    /// Programs fall back to an older call.
    Absent,
}

pub(crate) struct Row {
    pub(crate) nr: i64,
    pub(crate) when: When,
    pub(crate) action: Action,
}

const fn row(nr: i64, action: Action) -> Row {
    only(nr, Always, action)
}

const fn only(nr: i64, when: When, action: Action) -> Row {
    Row { nr, when, action }
}

const fn ioctl(command: u32) -> Row {
    let what = "an ioctl that changes a file's flags or the terminal";
    only(SYS_ioctl, Is(1, command), Refuse(EPERM, what))
}

pub(crate) const OTHER_PROCESSES: &str = "changing other processes";
const OTHERS: Action = Refuse(EPERM, OTHER_PROCESSES);
const KEYRINGS: Action = Refuse(ENOSYS, "keyrings");
const IO_URING: Action = Refuse(ENOSYS, "io_uring");
const MOUNTS: Action = Refuse(EPERM, "mounts");

const IOPRIO_WHO_PROCESS: u32 = 1;
const SYS_SETXATTRAT: i64 = 463;
const SYS_REMOVEXATTRAT: i64 = 466;
const SYS_OPEN_TREE_ATTR: i64 = 467;
const SYS_FILE_SETATTR: i64 = 469;

/// The first row that matches counts.
#[rustfmt::skip]
pub(crate) const ROWS: &[Row] = &[
    row(SYS_openat, Open(at(0), OpenFlags::In(2))),
    row(SYS_open, Open(path(0), OpenFlags::In(1))),
    row(SYS_openat2, Open(at(0), OpenFlags::How(2))),
    row(SYS_creat, Open(path(0), OpenFlags::Fixed(O_WRONLY | O_CREAT | O_TRUNC))),
    row(SYS_truncate, Action::Truncate),
    row(SYS_execve, Execute(path(0))),
    row(SYS_execveat, Execute(flagged(4))),
    row(SYS_mkdir, Names(&[(path(0), Make)])),
    row(SYS_mkdirat, Names(&[(at(0), Make)])),
    row(SYS_mknod, Names(&[(path(0), Make)])),
    row(SYS_mknodat, Names(&[(at(0), Make)])),
    row(SYS_symlink, Names(&[(path(1), Make)])),
    row(SYS_symlinkat, Names(&[(at(1), Make)])),
    row(SYS_link, Names(&[(path(0), Name::Link), (path(1), Make)])),
    row(SYS_linkat, Names(&[(at(0), Name::Link), (at(2), Make)])),
    row(SYS_unlink, Names(&[(path(0), Remove)])),
    row(SYS_unlinkat, Names(&[(at(0), Remove)])),
    row(SYS_rmdir, Names(&[(path(0), Remove)])),
    row(SYS_rename, Names(&[(path(0), Remove), (path(1), Replace)])),
    row(SYS_renameat, Names(&[(at(0), Remove), (at(2), Replace)])),
    row(SYS_renameat2, Names(&[(at(0), Remove), (at(2), Replace)])),

    // These flags alone stand for fstat(2).
    only(SYS_newfstatat, IsNot(3, AT_EMPTY_PATH as u32), Inquire(flagged(3), Stat(2))),
    only(SYS_statx, IsNot(2, AT_EMPTY_PATH as u32), Inquire(flagged(2), Statx)),
    row(SYS_stat, Inquire(path(0), Stat(1))),
    row(SYS_lstat, Inquire(LINK, Stat(1))),
    row(SYS_access, Inquire(path(0), Access(1))),
    row(SYS_faccessat, Inquire(at(0), Access(2))),
    row(SYS_faccessat2, Inquire(flagged(3), Access(2))),

    row(SYS_chmod, Change(path(0), Mode)),
    row(SYS_fchmod, Change(FD, Mode)),
    row(SYS_fchmodat, Change(at(0), Mode)),
    row(SYS_fchmodat2, Change(flagged(3), Mode)),
    row(SYS_chown, Change(path(0), Owner)),
    row(SYS_lchown, Change(LINK, Owner)),
    row(SYS_fchown, Change(FD, Owner)),
    row(SYS_fchownat, Change(flagged(4), Owner)),
    row(SYS_utime, Change(path(0), Times(0))),
    row(SYS_utimes, Change(path(0), Times(1000))),
    row(SYS_futimesat, Change(at(0), Times(1000))),
    row(SYS_utimensat, Change(flagged(3), Times(1))),
    row(SYS_setxattr, Change(path(0), SetXattr)),
    row(SYS_lsetxattr, Change(LINK, SetXattr)),
    row(SYS_fsetxattr, Change(FD, SetXattr)),
    row(SYS_removexattr, Change(path(0), RemoveXattr)),
    row(SYS_lremovexattr, Change(LINK, RemoveXattr)),
    row(SYS_fremovexattr, Change(FD, RemoveXattr)),
    row(SYS_SETXATTRAT, Action::Absent),
    row(SYS_REMOVEXATTRAT, Action::Absent),
    row(SYS_FILE_SETATTR, Action::Absent),
    // A descriptor for reading suffices for these: FS_IOC_SETFLAGS, FS_IOC_FSSETXATTR, FS_IOC_SETVERSION, ext4's own
    // version of it, FS_IOC_ENABLE_VERITY and FS_IOC_SET_ENCRYPTION_POLICY.
    ioctl(0x4008_6602), ioctl(0x401c_5820), ioctl(0x4008_7602), ioctl(0x4008_6604), ioctl(0x4080_6685), ioctl(0x800c_6613),
    // Typing into the terminal, and taking it from the user.
    ioctl(TIOCSTI as u32), ioctl(TIOCLINUX as u32), ioctl(TIOCSETD as u32),

    // A limit of CPU time is a way to send SIGKILL.
    only(SYS_prlimit64, IsNot(0, 0), Process(0)),
    only(SYS_sched_setaffinity, IsNot(0, 0), Process(0)),
    only(SYS_sched_setscheduler, IsNot(0, 0), Process(0)),
    only(SYS_sched_setparam, IsNot(0, 0), Process(0)),
    only(SYS_sched_setattr, IsNot(0, 0), Process(0)),
    only(SYS_setpriority, IsNot(0, 0), OTHERS),
    only(SYS_setpriority, IsNot(1, 0), Process(1)),
    only(SYS_ioprio_set, IsNot(0, IOPRIO_WHO_PROCESS), OTHERS),
    only(SYS_ioprio_set, IsNot(1, 0), Process(1)),

    row(SYS_socket, Action::Socket),
    row(SYS_socketpair, Action::SocketPair),
    row(SYS_shmget, Action::Ipc), row(SYS_shmat, Action::Ipc), row(SYS_shmctl, Action::Ipc),
    row(SYS_semget, Action::Ipc), row(SYS_semop, Action::Ipc), row(SYS_semtimedop, Action::Ipc), row(SYS_semctl, Action::Ipc),
    row(SYS_msgget, Action::Ipc), row(SYS_msgsnd, Action::Ipc), row(SYS_msgrcv, Action::Ipc), row(SYS_msgctl, Action::Ipc),
    row(SYS_mq_open, Action::Ipc), row(SYS_mq_unlink, Action::Ipc),

    // The user's keyrings.
    row(SYS_add_key, KEYRINGS), row(SYS_request_key, KEYRINGS), row(SYS_keyctl, KEYRINGS),
    // Its operations pass no filter.
    row(SYS_io_uring_setup, IO_URING), row(SYS_io_uring_enter, IO_URING), row(SYS_io_uring_register, IO_URING),
    // A detached mount would give files other paths.
    row(SYS_open_tree, MOUNTS), row(SYS_OPEN_TREE_ATTR, MOUNTS), row(SYS_fsopen, MOUNTS),
    row(SYS_bpf, Refuse(EPERM, "bpf")), row(SYS_perf_event_open, Refuse(EACCES, "perf events")),
    // Once the home proxy has ended, a listener of the job's own could let all of these pass.
    only(SYS_seccomp, IsNot(1, 0), Action::Filter),
    row(SYS_landlock_restrict_self, Action::Restrict),
];

/// Returns what is done about a call; `None`: it is not notified.
pub(crate) fn action(nr: i64, args: &[u64; 6]) -> Option<Action> {
    let matches = |row: &&Row| row.nr == nr && row.when.holds(args);
    ROWS.iter().find(matches).map(|row| row.action)
}

/// Whether a signal has ended this call of thread `tid` while it waited for the supervisor, where natively it would not
/// have. Then it has not happened, and must be restarted whatever the handler's flags.
pub fn has_only_waited(tid: i32, nr: i64, args: [u64; 6]) -> bool {
    use std::os::unix::fs::FileTypeExt;
    match action(nr, &args) {
        Some(Open(at, _)) => {
            let caller = Caller { tid, args };
            let file = caller
                .path(at)
                .and_then(|path| caller.open(at, &path)?.metadata());
            !file.is_ok_and(|file| file.file_type().is_fifo() || file.file_type().is_char_device())
        }
        action => action.is_some(),
    }
}
