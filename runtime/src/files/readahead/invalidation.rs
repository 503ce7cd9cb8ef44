//! Effects of calls on descriptors: streams that they end, and positions that come to be shared.

use syscalls::row::{Arg, Row};

use super::streams::{Descriptors, Streams};
use crate::guest::{Process, Thread};
use crate::home::Home;

/// Effects of a worker's current call on descriptors.
#[derive(Default)]
pub(crate) struct CallEffects {
    /// How often descriptors had come to be shared when the call began.
    shared: u64,
    /// Descriptors whose position the call may move.
    moving: Vec<i32>,
}

impl CallEffects {
    /// Prepares for what a call may do to descriptors, and tells home what was read, before the
    /// call is forwarded.
    pub(crate) fn begin(
        &mut self,
        (home, streams): (&Home, &Streams),
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
    ) {
        let ahead = &thread.process.ahead;
        let own = args[0] as i32;
        match i64::from(row.nr) {
            libc::SYS_close | libc::SYS_dup => ahead.forget(&[own]),
            libc::SYS_fcntl
                if !matches!(
                    args[1] as i32,
                    libc::F_GETFD | libc::F_SETFD | libc::F_GETFL
                ) =>
            {
                ahead.forget(&[own]);
            }
            libc::SYS_dup2 | libc::SYS_dup3 => ahead.forget(&[own, args[1] as i32]),
            libc::SYS_execve
            | libc::SYS_execveat
            | libc::SYS_close_range
            | libc::SYS_sendmsg
            | libc::SYS_sendmmsg => {
                ahead.forget_all();
                ahead.settle(home, thread.tid, |_| true);
                let unshares = args[2] as u32 & libc::CLOSE_RANGE_UNSHARE != 0;
                if i64::from(row.nr) == libc::SYS_close_range && unshares {
                    streams.turn_off(home);
                }
            }
            libc::SYS_pidfd_getfd | libc::SYS_unshare => streams.turn_off(home),
            _ => {}
        }
        if opens(row) || args.iter().enumerate().any(|(i, _)| row.arg(i) == Arg::Fd) {
            let fds = args.iter().map(|arg| *arg as i32);
            let fds = fds.filter(|fd| may_move(row, args, *fd));
            self.shared = ahead.begin_moving(fds, &mut self.moving);
        }
        ahead.settle(home, thread.tid, |fd| may_move(row, args, fd));
    }

    /// The call is over.
    pub(crate) fn end(&mut self, thread: &Thread) {
        if !self.moving.is_empty() {
            thread.process.ahead.end_moving(&mut self.moving);
        }
    }

    /// The call has opened a file as `fd`.
    pub(super) fn opened(&self, descriptors: &Descriptors, fd: i32) {
        descriptors.opened(fd, self.shared);
    }
}

/// Whether a call opens a file.
pub(super) fn opens(row: &Row) -> bool {
    matches!(
        i64::from(row.nr),
        libc::SYS_open | libc::SYS_openat | libc::SYS_openat2 | libc::SYS_creat
    )
}

/// Prepares for a call of the clone family, before it is made at home.
pub(crate) fn before_birth(home: &Home, streams: &Streams, thread: &Thread, flags: u64) {
    let ahead = &thread.process.ahead;
    let is_thread = flags & libc::CLONE_THREAD as u64 != 0;
    let shares_table = flags & libc::CLONE_FILES as u64 != 0;
    // Several processes have one table of descriptors, or one process has several.
    if is_thread != shares_table {
        streams.turn_off(home);
    }
    if !is_thread && flags & (libc::CLONE_VM | libc::CLONE_VFORK) as u64 == libc::CLONE_VM as u64 {
        thread.process.memory_shared.share();
    }
    if is_thread {
        ahead.set_alone(false);
        ahead.settle(home, thread.tid, |_| false);
    } else {
        ahead.begin_fork();
        ahead.settle(home, thread.tid, |_| true);
    }
}

/// The call of the clone family has been made at home.
pub(crate) fn after_birth(process: &Process, flags: u64) {
    if flags & libc::CLONE_THREAD as u64 == 0 {
        process.ahead.end_fork();
    }
}

/// Ends all streams of a process that migrates home, all its threads being stopped. Home is told
/// what was read before the next message of thread `tid`.
pub(crate) fn before_leaving(home: &Home, process: &Process, tid: i32) {
    process.ahead.forget_all();
    process.ahead.settle(home, tid, |_| true);
}

/// Whether a call may use or move the position of descriptor `fd`, or needs that no other process
/// has the file open.
fn may_move(row: &Row, args: &[u64; 6], fd: i32) -> bool {
    let is_harmless = matches!(
        i64::from(row.nr),
        libc::SYS_fstat
            | libc::SYS_newfstatat
            | libc::SYS_statx
            | libc::SYS_pread64
            | libc::SYS_preadv
            | libc::SYS_fadvise64
            | libc::SYS_fstatfs
    );
    let is_meant = |(index, arg): (usize, &u64)| row.arg(index) == Arg::Fd && *arg as i32 == fd;
    !is_harmless && args.iter().enumerate().any(is_meant)
}
