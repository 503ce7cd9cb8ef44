//! Transparent huge pages: `MADV_COLLAPSE` of process_madvise(2), since Linux 6.1.
#![allow(unsafe_code, reason = "a raw system call")]

use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Size and alignment of a huge page.
pub const BYTES: u64 = 2 << 20;

/// Which memory gets huge pages on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Given {
    /// All that has not declined them.
    Always,
    /// That with MADV_HUGEPAGE.
    OnAdvice,
    /// None.
    Never,
}

/// Reads this node's setting.
pub fn given() -> Given {
    match crate::proc_text::read("/sys/kernel/mm/transparent_hugepage/enabled") {
        Ok(text) if text.contains("[always]") => Given::Always,
        Ok(text) if text.contains("[madvise]") => Given::OnAdvice,
        _ => Given::Never,
    }
}

/// Replaces the small pages in `range` of the process with this pidfd by huge ones with the same contents.
///
/// # Errors
/// Some pages stay small. `EPERM`: the caller lacks CAP_SYS_NICE.
pub fn collapse(process: BorrowedFd<'_>, range: Range<u64>) -> io::Result<()> {
    const MADV_COLLAPSE: i32 = 25;
    let vector = [range.start, range.end - range.start];
    // SAFETY: `vector` is a live struct iovec; the advice changes no contents.
    let ret = unsafe {
        libc::syscall(
            libc::SYS_process_madvise,
            process.as_raw_fd(),
            vector.as_ptr(),
            1,
            MADV_COLLAPSE,
            0,
        )
    };
    crate::check(ret).map(drop)
}
