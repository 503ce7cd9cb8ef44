//! Copies between descriptors, sendfile(2), splice(2) and copy_file_range(2), which any interruption cuts short.
//! The kernel has advanced the positions then, so the rest only has a smaller count.

use std::fs;
use std::os::unix::fs::MetadataExt;

use syscalls::interruption::{Interruption, Partial};

use crate::interrupted_calls::iovec::WRITE_BYTES_MAX;

/// Returns the descriptor that a call writes, if it is a copy.
pub fn output(nr: u32, args: &[u64; 6]) -> Option<u64> {
    match Interruption::of(nr).partial? {
        Partial::Copy { output, .. } => Some(args[usize::from(output)]),
        _ => None,
    }
}

/// Whether a copy continues that came back short, by the `st_mode` of its output. One into a pipe ends by itself
/// when it has got what there is, or the pipe is full: its rest would wait.
pub fn continues_into(mode: u32) -> bool {
    mode & libc::S_IFMT != libc::S_IFIFO
}

/// As [`continues_into`], for descriptor `output` of thread `tid` of this node.
pub fn goes_on(tid: i32, output: u64) -> bool {
    let file = fs::metadata(format!("/proc/{tid}/fd/{}", output as i32));
    file.is_ok_and(|file| continues_into(file.mode()))
}

/// Returns the arguments for the rest of a copy after `done` bytes, if there is one.
pub fn rest(nr: u32, mut args: [u64; 6], done: u64) -> Option<[u64; 6]> {
    let Partial::Copy { count, .. } = Interruption::of(nr).partial? else {
        return None;
    };
    let count = &mut args[usize::from(count)];
    *count = (*count).min(WRITE_BYTES_MAX).saturating_sub(done);
    let is_left = *count > 0;
    if i64::from(nr) == libc::SYS_splice {
        // A splice that has moved something does not wait for more in its pipe.
        args[5] |= u64::from(libc::SPLICE_F_NONBLOCK);
    }
    is_left.then_some(args)
}
