//! Calls of guests that use shared files by descriptors, or that change who can reach them.

use syscalls::wire::WireCall;

use super::SharedFiles;

impl SharedFiles {
    /// Prepares for `call`, which a guest of process `pid` is about to make: brings files up to date
    /// that it uses by their descriptors, and that are not compared at each call.
    pub(crate) fn prepare(&self, call: &WireCall<'_>, pid: i32) {
        if !self.is_used() {
            return;
        }
        if passes_descriptors(call) {
            return self.begin_passing_on(pid);
        }
        for index in data_descriptors(call.nr) {
            let used = self.held_at_times(pid, call.args[*index] as i32, |object| {
                object.users += 1;
            });
            self.bring_up_to_date(used);
        }
    }

    /// Records the effects of `call`, which a guest of process `pid` has made.
    pub(crate) fn note(&self, call: &WireCall<'_>, pid: i32) {
        if !self.is_used() {
            return;
        }
        match i64::from(call.nr) {
            libc::SYS_close
            | libc::SYS_close_range
            | libc::SYS_unlink
            | libc::SYS_unlinkat
            | libc::SYS_rename
            | libc::SYS_renameat
            | libc::SYS_renameat2 => self.recheck_reach(),
            _ if passes_descriptors(call) => self.end_passing_on(pid),
            _ => {}
        }
        for index in data_descriptors(call.nr) {
            self.held_at_times(pid, call.args[*index] as i32, |object| {
                object.users = object.users.saturating_sub(1);
                object.is_to_settle = true;
            });
        }
    }
}

/// Whether a call may send descriptors to another process.
pub(super) fn passes_descriptors(call: &WireCall<'_>) -> bool {
    /// Offset of `msg_controllen` in `struct msghdr`.
    const LENGTH_AT: usize = 40;
    let sends = [libc::SYS_sendmsg, libc::SYS_sendmmsg].contains(&i64::from(call.nr));
    let header = call.input(1, LENGTH_AT + 8).filter(|_| sends);
    header.is_some_and(|header| header[LENGTH_AT..] != [0; 8])
}

/// Returns which arguments of a call are descriptors of files whose contents it reads or writes.
pub(crate) fn data_descriptors(nr: u32) -> &'static [usize] {
    match i64::from(nr) {
        libc::SYS_read
        | libc::SYS_write
        | libc::SYS_pread64
        | libc::SYS_pwrite64
        | libc::SYS_readv
        | libc::SYS_writev
        | libc::SYS_preadv
        | libc::SYS_pwritev
        | libc::SYS_preadv2
        | libc::SYS_pwritev2
        | libc::SYS_ftruncate
        | libc::SYS_fallocate
        | libc::SYS_execveat => &[0],
        libc::SYS_sendfile => &[0, 1],
        libc::SYS_splice | libc::SYS_copy_file_range => &[0, 2],
        _ => &[],
    }
}
