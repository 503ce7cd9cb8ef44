//! Which descriptors of its process a call may use.

use crate::{Arg, Row};

/// Calls that use, copy or close descriptors which are not among their arguments.
const USE_ANY: [&str; 20] = [
    "poll",
    "ppoll",
    "select",
    "pselect6",
    "epoll_wait",
    "epoll_pwait",
    "epoll_pwait2",
    "io_submit",
    "io_getevents",
    "io_pgetevents",
    "sendmsg",
    "sendmmsg",
    "close_range",
    "unshare",
    "execve",
    "execveat",
    "fork",
    "vfork",
    "clone",
    "clone3",
];

/// Returns the descriptors among the arguments of a call.
pub fn named(row: &Row, args: &[u64; 6]) -> impl Iterator<Item = i32> {
    let all = row.args.iter().zip(args);
    all.filter_map(|(kind, fd)| (*kind == Arg::Fd).then_some(*fd as i32))
}

/// Whether a call may use, copy or close descriptor `fd`.
pub fn may_use(row: &Row, args: &[u64; 6], fd: i32) -> bool {
    named(row, args).any(|other| other == fd) || USE_ANY.contains(&row.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::X86_64;

    fn used(name: &str) -> Vec<i32> {
        let row = X86_64.iter().find(|row| row.name == name).expect(name);
        (0..6)
            .filter(|fd| may_use(row, &[0, 1, 2, 3, 4, 5], *fd))
            .collect()
    }

    #[test]
    fn every_way_to_a_pipe_is_known() {
        for name in [
            "dup", "fcntl", "ioctl", "vmsplice", "close", "preadv2", "pwritev2",
        ] {
            assert_eq!(used(name), [0], "{name}");
        }
        for name in ["dup2", "dup3", "tee", "sendfile"] {
            assert_eq!(used(name), [0, 1], "{name}");
        }
        for name in ["splice", "epoll_ctl"] {
            assert_eq!(used(name), [0, 2], "{name}");
        }
        assert!(USE_ANY.iter().all(|name| used(name).len() == 6));
        assert!(used("wait4").is_empty());
    }
}
