//! What a forwarded call means for a process that may have to continue from its snapshot. Pure.

use libc::{AT_FDCWD, O_ACCMODE, O_APPEND, O_CREAT, O_EXCL, O_RDONLY, O_TRUNC};
use sys::errno::RESTARTS;
use syscalls::replay::Replay;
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
    /// It returns a descriptor of an object that only its process has.
    Makes,
    /// It makes a pipe.
    MakesPipe,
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

/// Errors after which a call has changed nothing.
const REFUSALS: [i32; 12] = {
    use libc::*;
    [
        EINTR, EAGAIN, ENOENT, EEXIST, ENOTTY, EBADF, EINVAL, ECHILD, ESPIPE, EPERM, EACCES, ENOSYS,
    ]
};
fn replay(nr: u32) -> Replay {
    syscalls::row(nr).map_or(Replay::Never, |row| row.replay)
}

/// Whether held output has to be written before call `nr`, although that can be repeated.
pub(super) fn follows_output(nr: u32) -> bool {
    replay(nr) == Replay::RepeatsAfterOutput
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
    RESTARTS.contains(&result)
        || replay(nr) != Replay::Closes && REFUSALS.iter().any(|errno| result == -i64::from(*errno))
        || result == 0 && replay(nr) == Replay::Takes
}

/// Whether a call that names a path follows a symbolic link at its end.
pub(super) fn follows_link(call: &WireCall<'_>) -> bool {
    let lacks = |index: usize, flag: i32| call.args[index] as i32 & flag == 0;
    match i64::from(call.nr) {
        libc::SYS_lstat | libc::SYS_readlink | libc::SYS_readlinkat => false,
        libc::SYS_lgetxattr | libc::SYS_llistxattr => false,
        libc::SYS_newfstatat | libc::SYS_faccessat2 => lacks(3, libc::AT_SYMLINK_NOFOLLOW),
        libc::SYS_statx => lacks(2, libc::AT_SYMLINK_NOFOLLOW),
        libc::SYS_open => lacks(1, libc::O_NOFOLLOW),
        libc::SYS_openat => lacks(2, libc::O_NOFOLLOW),
        _ => true,
    }
}

pub(super) fn of(call: &WireCall<'_>) -> Effect {
    of_call(call.nr, &call.args)
}

pub(super) fn of_call(nr: u32, args: &[u64; 6]) -> Effect {
    let Some(row) = syscalls::row(nr) else {
        return Effect::Other;
    };
    let arg = |index: u8| args[usize::from(index)] as i32;
    match row.replay_of(args) {
        Replay::Looks | Replay::Repeats | Replay::RepeatsAfterOutput => Effect::None,
        Replay::Uses | Replay::Closes => Effect::Uses(arg(0)),
        Replay::Writes => Effect::Writes(arg(0)),
        Replay::SetsCloexec => Effect::SetsCloexec(arg(0), arg(2) != 0),
        Replay::Duplicates => Effect::Duplicates(arg(0)),
        Replay::Makes => Effect::Makes,
        Replay::MakesPipe => Effect::MakesPipe,
        Replay::Opens(0) => open(AT_FDCWD, 0, arg(1)),
        Replay::Opens(path) => open(arg(0), path.into(), arg(path + 1)),
        Replay::SetsLimit(resource) if resource == 0 || arg(0) == 0 => {
            Effect::SetsLimit(arg(resource) as u32)
        }
        Replay::SetsLimit(_) | Replay::Takes | Replay::Never => Effect::Other,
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
